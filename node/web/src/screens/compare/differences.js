// The table of a comparison: one column for each shown job, and one row for each value. The baseline is first.

import { html, useState } from '../../vendor/preact.js';
import { LineKey } from '../../charts/curves.js';
import { byName, delta, duration, isNumeric, metric, plural, value } from '../../core/format.js';
import { byImportance, emptyText, goalOf, jobName, kindOf, nameOf, statisticOf } from '../../core/job.js';
import { labelsFor } from '../../core/labels.js';
import { byParamKind } from '../../core/relevance.js';
import { experimentHref, param, setParams } from '../../core/route.js';
import { Button, classes, ErrorNotice, Section, Segments } from '../../ui/basics.js';
import { useComparison } from './inputs.js';
import { differs, isSame, ranked } from './model.js';

/** What the jobs got comes before what they did. */
const GROUPS = {
  code: 'Code',
  setting: 'Keys in files',
  data: 'Data',
  variable: 'Variables',
  option: 'Options',
  package: 'Packages',
  param: 'Parameters',
  metric: 'Metrics',
  tag: 'Tags',
  field: 'Run',
  earlier_result: 'Submitted results of earlier jobs',
};
const FIELDS = ['state', 'error', 'duration', 'user', 'node', 'project', 'command', 'note'];
const groupOf = (column) => (column === 'command' ? 'code' : kindOf(column));
/** A directory can have thousands of files, and an environment hundreds of packages. */
const FEW_ROWS = { code: 8, setting: 20, package: 8, param: 20, earlier_result: 3 };
/** Number of rows of a group at first. A run can have thousands of metrics. */
const FIRST_ROWS = 100;
/** Longer texts are reduced to the part that differs. */
const TEXT_LENGTH = 80;

export function Differences({ shown, jobs, goal, sign, styleOf, labelOf, onRemove, children }) {
  const hasEqual = Boolean(param('values')) || shown.length === 1;
  const inputs = useComparison(shown, hasEqual);
  const rows = shown.map((job) => ({ ...job, ...inputs.values.get(job.id) }));
  const all = [...new Set([goal, ...rows.flatMap(Object.keys).sort(byName)])].filter(
    (name) => (name.includes(':') && kindOf(name) !== 'summary') || FIELDS.includes(name),
  );
  const different = all.filter((column) => inputs.differing.get(column) ?? differs(rows, column));
  const groups = Map.groupBy(hasEqual ? all : different, groupOf);
  const isPartial = (column) => rows.some((row) => row[column] === undefined);
  groups.get('param')?.sort((one, other) => isPartial(one) - isPartial(other) || byParamKind(one, other));
  groups.get('metric')?.sort((one, other) => (other === goal) - (one === goal) || byImportance(one, other));
  const actions = html`
    ${children}
    <${Segments}
      label="Values"
      options=${[
        ['', 'Only differences'],
        ['all', 'Everything'],
      ]}
      value=${param('values')}
      onChange=${(values) => setParams({ values })}
    />
  `;
  const line = (column) => html`
    <${Line} key=${column} sign=${column === goal ? sign : goalOf(rows, column)} ...${{ column, rows, jobs }} />
  `;
  return html`
    <${Section} title="Values" note=${plural(different.length, 'difference')} actions=${actions}>
      <${ErrorNotice} error=${inputs.error} />
      <div class="differences">
        <table style=${{ '--jobs': shown.length }}>
          <thead>
            <tr>
              <th scope="col"><span class="unseen">Name</span></th>
              ${shown.map(
                (job, at) =>
                  html`<${Head} key=${job.id} isBaseline=${!at} ...${{ job, styleOf, labelOf, onRemove }} />`,
              )}
            </tr>
          </thead>
          ${Object.entries(GROUPS).map(
            ([kind, title]) =>
              groups.has(kind) &&
              html`
                <tbody>
                  <tr>
                    <td colspan=${rows.length + 1}><b>${title}</b></td>
                  </tr>
                  <${SomeLines}
                    columns=${groups.get(kind)}
                    first=${FEW_ROWS[kind]}
                    line=${line}
                    width=${rows.length + 1}
                  />
                </tbody>
              `,
          )}
        </table>
      </div>
    <//>
  `;
}

function SomeLines({ columns, line, width, first = FIRST_ROWS }) {
  const [count, setCount] = useState(first);
  const more = html`
    <tr>
      <td colspan=${width}>
        <button class="link" onClick=${() => setCount(Math.max(2 * count, FIRST_ROWS))}>
          Show more (${columns.length - count} left)
        </button>
      </td>
    </tr>
  `;
  return [columns.slice(0, count).map(line), columns.length > count && more];
}

function Head({ job, isBaseline, styleOf, labelOf, onRemove }) {
  const name = jobName(job);
  return html`
    <th scope="col">
      <div class="job-tools">
        <${LineKey} ...${styleOf(job)} />
        ${
          isBaseline
            ? html`<small>Baseline</small>`
            : html`
                <${Button}
                  kind="quiet"
                  icon="pin"
                  label="Make ${name} the baseline"
                  onClick=${() => setParams({ baseline: job.id })}
                />
                <${Button} kind="quiet" icon="close" label="Remove ${name}" onClick=${() => onRemove(job)} />
              `
        }
      </div>
      <a href=${experimentHref(job)} title=${name}>${labelOf(job)}</a>
    </th>
  `;
}

const withBreaks = (name) => name.split(/(?<=[./])/).map((part, at) => [at > 0 && html`<wbr />`, part]);

/** A browser would break `--lr` after a dash. */
const withWholeOptions = (text) =>
  text.split(/(?<=^|\s)(--?[a-z]\S*)/i).map((part, at) => (at % 2 ? html`<span class="word">${part}</span>` : part));

function Line({ column, rows, jobs, sign }) {
  const [base, isMetric] = [rows[0][column], kindOf(column) === 'metric'];
  const best = isMetric && sign ? ranked(jobs, column, sign)[0][column] : null;
  const textOf = (item) =>
    isMetric ? metric(item) : column === 'duration' ? duration(item) : value(item, 8) || emptyText(column);
  const namesStatistic = isMetric && statisticOf(rows, column) !== 'last';
  const items = rows.map((row) => row[column]).filter((item) => item !== undefined);
  const labelOf = labelsFor(items.map(textOf), TEXT_LENGTH);
  function cell({ [column]: item }, at) {
    if (item === undefined) return html`<td class="faint">–</td>`;
    const text = labelOf(textOf(item));
    const gain = isMetric && item - base;
    return html`
      <td class=${classes(at > 0 && isSame(item, base) && 'faint')} title=${value(item, 15)}>
        ${namesStatistic && html`<small class="faint">${statisticOf([rows[at]], column)} </small>`}
        <${item === best ? 'b' : 'span'} class=${isNumeric(text) && 'whole'}>${withWholeOptions(text)}<//>${' '}
        ${
          Boolean(gain) &&
          html`
            <small class=${classes('whole', gain * sign > 0 && 'better', gain * sign < 0 && 'worse')}
              >${delta(gain)}</small
            >
          `
        }
      </td>
    `;
  }
  return html`
    <tr>
      <th scope="row" title=${column}><div>${withBreaks(nameOf(column))}</div></th>
      ${rows.map(cell)}
    </tr>
  `;
}
