// Renders the visible lines of the job table. Empty rows above and below them give the table its full height.

import { html, signal, useLayoutEffect, useRef, useState } from '../../vendor/preact.js';
import { LineKey, Sparkline, useSparklines } from '../../charts/sparkline.js';
import { get, mayChange, path } from '../../core/api.js';
import { count, delta, metric, plural, sum, value } from '../../core/format.js';
import { groupName, keyOf, spreadText } from '../../core/groups.js';
import { hasEnded, jobName, kindOf, nameOf, statisticOf } from '../../core/job.js';
import { params, projectHref, setParams } from '../../core/route.js';
import { Button, classes, JobLink, Time } from '../../ui/basics.js';
import { Icon } from '../../ui/icons.js';
import { mark } from '../../ui/job-actions.js';
import { act } from '../../ui/overlays.js';
import {
  bestMeans,
  bestValues,
  CHECK_WIDTH,
  isLabel,
  isMetric,
  KIND_TITLES,
  labelsOf,
  nextSort,
  textOf,
  TIMES,
  titleOf,
} from './columns.js';
import { measure } from './measure.js';

/** While charts are shown: the styles of their lines, by the id of a job or the key of a group. */
export const lineStyles = signal(null);

const keyOfLine = (key) => lineStyles.value?.has(key) && html`<${LineKey} ...${lineStyles.value.get(key)} />`;

const spacer = (lines) => html`<tr aria-hidden="true" style=${{ height: `calc(var(--row) * ${lines})` }} />`;

const cellProps = ({ isNumber, left }) => ({
  class: classes(isNumber && 'number', left && 'pinned'),
  style: left && { left: `${left}px` },
});

export function JobTable({ result, columns, baseline, selection, cursor, isClosed, toggle }) {
  const { lines, length } = result;
  const listed = [baseline, ...lines.map((line) => line.job)].filter(Boolean);
  const jobs = listed.filter((job) => job.started);
  const curves = columns.filter(({ name }) => kindOf(name) === 'curve').map(({ name }) => nameOf(name));
  const valuesOf = useSparklines(
    jobs.map((job) => job.id),
    curves,
    !jobs.every(hasEnded),
  );
  const labels = new Map(columns.map((column) => [column.name, labelsOf(column, listed, measure)]));
  const context = {
    baseline,
    labels,
    valuesOf,
    best: bestValues(result.infos, result.rows.size < result.total ? [] : [...result.rows.values()]),
  };
  const bestOfGroups = bestMeans(result.groups, result.infos);
  const cells = (job) =>
    columns.map((column) => html`<td key=${column.name} ...${cellProps(column)}>${content(job, column, context)}</td>`);

  function renderLine({ at, row, group, job }) {
    if (group) {
      const props = { group, columns, grouping: result.grouping, best: bestOfGroups, toggle, isOpen: !isClosed(group) };
      return html`<${Group} key=${at} ...${props} />`;
    }
    if (!job)
      return html`
        <tr key=${at}>
          <td />
          <td colspan=${columns.length}>
            <div class="skeleton"><i /></div>
          </td>
        </tr>
      `;
    const isSelected = selection.jobs.has(job.id);
    const style = classes('job', isSelected && 'selected', at === cursor && 'cursor');
    return html`
      <tr key=${job.id} class=${style} aria-rowindex=${at + 2}>
        <td class="pinned">
          <input
            type="checkbox"
            aria-label="Select ${jobName(job)}"
            checked=${isSelected}
            onClick=${(event) => selection.click(result.rows, row, event.shiftKey)}
          />
        </td>
        ${cells(job)}
      </tr>
    `;
  }

  const [above, width] = [lines[0]?.at ?? 0, CHECK_WIDTH + sum(columns, (column) => column.width)];
  return html`
    <table class="job-table" style=${{ width: `${width}px` }} aria-rowcount=${length + 1}>
      <colgroup>
        ${[{ width: CHECK_WIDTH }, ...columns].map(({ width }) => html`<col style=${{ width: `${width}px` }} />`)}
      </colgroup>
      <thead>
        <${Titles} ...${{ columns, result, selection }} />
        ${
          baseline &&
          html`
            <tr class="baseline">
              <td class="pinned">
                <${Button}
                  icon="pin"
                  label="Unpin baseline"
                  kind="quiet small"
                  onClick=${() => setParams({ baseline: '' })}
                />
              </td>
              ${cells(baseline)}
            </tr>
          `
        }
      </thead>
      <tbody>
        ${spacer(above)}${lines.map(renderLine)}${spacer(length - above - lines.length)}
      </tbody>
    </table>
  `;
}

function Titles({ columns, result, selection }) {
  const { size } = selection.jobs;
  const kinds = columns.map(({ name }) => KIND_TITLES[kindOf(name)]);
  return html`
    <tr>
      <th class="pinned">
        <input
          type="checkbox"
          aria-label="Select all"
          checked=${size > 0}
          indeterminate=${size && size < result.total}
          onClick=${() => (size ? selection.clear() : selection.addAll(result))}
        />
      </th>
      ${columns.map(
        (column, at) => html`<${Title} column=${column} kind=${kinds[at]} isFirst=${kinds[at] !== kinds[at - 1]} />`,
      )}
    </tr>
  `;
}

function Title({ column, kind, isFirst }) {
  const [{ name, deltaWidth }, sort] = [column, params('sort')];
  const order = sort.includes(name) ? 'ascending' : sort.includes(`-${name}`) ? 'descending' : undefined;
  return html`
    <th ...${cellProps(column)} aria-sort=${order}>
      ${kind && html`<small class=${classes('kind', isFirst && 'first')}>${isFirst && kind}</small>`}
      <button
        title=${name}
        style=${deltaWidth ? { marginRight: `${deltaWidth}px`, maxWidth: `calc(100% - ${deltaWidth}px)` } : undefined}
        disabled=${kindOf(name) === 'curve'}
        onClick=${(event) => setParams({ sort: nextSort(sort, name, event.shiftKey) })}
      >
        ${order && html`<${Icon} name=${order === 'ascending' ? 'up' : 'down'} />`}
        <span class="cut">${titleOf(name, column.info)}</span>
      </button>
    </th>
  `;
}

function Group({ group, columns: [, ...columns], grouping, best, isOpen, toggle }) {
  const { values, rows, summaries } = group;
  function cell({ name: column, deltaWidth }) {
    const [summary, shared] = [summaries?.[column], values?.[grouping.indexOf(column)]];
    if (!summary) return shared != null && html`<span title=${value(shared, 15)}>${textOf(column, shared)}</span>`;
    const title = `Mean of ${plural(summary.jobs, 'job')}: ${value(summary.mean, 15)}`;
    return html`
      <${summary.mean === best.get(column) ? 'b' : 'span'} title=${title}>${metric(summary.mean)}<//>
      <small class="delta" style=${{ width: `${deltaWidth}px` }}>${spreadText(summary, rows)}</small>
    `;
  }
  return html`
    <tr class="group">
      <td class="pinned" colspan="2">
        <button
          class="row"
          aria-expanded=${isOpen}
          title=${values && groupName(grouping, values, 15)}
          onClick=${() => toggle(group)}
        >
          <${Icon} name=${isOpen ? 'open' : 'right'} />
          <span class="group-name cut">${values ? groupName(grouping, values) : 'All others'}</span>
          <span class="faint wide">${plural(rows, 'job')}</span>
          ${keyOfLine(keyOf(values))}
        </button>
      </td>
      ${columns.map((column) => html`<td key=${column.name} ...${cellProps(column)}>${cell(column)}</td>`)}
    </tr>
  `;
}

function content(job, { name: column, info, deltaWidth }, { baseline, best, labels, valuesOf }) {
  const [cell, kind] = [job[column], kindOf(column)];
  if (column === 'name') {
    const notes = [
      job === baseline && 'baseline',
      job.waiting && `${count(job.waiting)} waiting`,
      job.retracted && html`<span class="worse" title=${job.retracted}>retracted: ${job.retracted}</span>`,
      job.archived && 'archived',
      job.error && html`<span class="worse" title=${job.error}>${job.error}</span>`,
      job.experiment && (job.experiment.is_pipeline ? 'pipeline' : 'resumed'),
    ];
    return html`<div class="row"><${JobLink} job=${job} note=${notes.find(Boolean)} />${keyOfLine(job.id)}</div>`;
  }
  if (column === 'note') return html`<${Note} job=${job} />`;
  if (kind === 'curve') return html`<${Sparkline} values=${valuesOf(job.id, nameOf(column))} />`;
  if (cell === undefined) return null;
  if (column === 'project') return html`<a href=${projectHref(cell)}>${cell}</a>`;
  if (column === 'duration') return textOf(column, cell);
  if (TIMES.includes(column)) return html`<span class="muted"><${Time} at=${cell} /></span>`;
  if (kind === 'tag') return html`<span class="tag" title=${cell}>${cell || nameOf(column)}</span>`;
  if (isLabel(column, cell)) return html`<span title=${cell}>${labels.get(column)(cell)}</span>`;
  if (!isMetric(column)) return html`<span title=${value(cell, 15)}>${textOf(column, cell)}</span>`;
  const [difference, style] = [cell - baseline?.[column], { width: `${deltaWidth}px` }];
  return html`
    ${info?.summary === 'mixed' && html`<small class="faint">${statisticOf([job], column)} </small>`}
    <${cell === best.get(column) ? 'b' : 'span'} title=${value(cell, 15)}>${textOf(column, cell)}<//>
    ${deltaWidth > 0 && html`<small class="delta" style=${style}>${difference ? delta(difference) : ''}</small>`}
  `;
}

function Note({ job }) {
  const [original, setOriginal] = useState(null);
  if (!mayChange(job) || job.experiment?.is_pipeline) return html`<span title=${job.note}>${job.note}</span>`;
  // A row has only the beginning of a long note.
  const edit = () => act(async () => setOriginal((await get(path`/jobs/${job.id}`)).note));
  function finish(note) {
    setOriginal(null);
    if (note !== original) act(() => mark(job, { note }));
  }
  if (original !== null) return html`<${NoteInput} text=${original} onFinish=${finish} />`;
  return html`
    <button class=${classes('note cut', !job.note && 'unset')} title=${job.note} onClick=${edit}>
      ${job.note ?? 'Add a note'}
    </button>
  `;
}

function NoteInput({ text, onFinish }) {
  const ref = useRef();
  useLayoutEffect(() => {
    ref.current.value = text;
    ref.current.focus();
  }, []);
  function onKeyDown(event) {
    if (event.key === 'Escape') event.target.value = text;
    else if (event.key !== 'Enter' || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    event.target.blur();
  }
  return html`
    <textarea
      ref=${ref}
      class="note"
      aria-label="Note"
      rows="1"
      wrap="off"
      onKeyDown=${onKeyDown}
      onBlur=${(event) => onFinish(event.target.value)}
    />
  `;
}
