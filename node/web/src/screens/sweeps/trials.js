// The table of trials. The node sorts and filters them, and sends one page.

import { html } from '../../vendor/preact.js';
import { Sparkline, useSparklines } from '../../charts/sparkline.js';
import { shortLabels } from '../../charts/scales.js';
import { get, path } from '../../core/api.js';
import { capitalized, count, duration, metric, value } from '../../core/format.js';
import { useKeys } from '../../core/keys.js';
import { useQuery } from '../../core/live.js';
import { compareHref, go, jobHref, param, projectHref, setParams } from '../../core/route.js';
import { Button, ErrorNotice, Pending, Section, Select, Table } from '../../ui/basics.js';
import { FailureOfJob } from '../../ui/failures.js';
import { StateIcon } from '../../ui/icons.js';
import { roundsFilter } from './failures.js';
import { alike, isActive, isSummarized, objectiveName, parametersOf, STATES } from './model.js';

const PAGE = 15;
const PARAMETERS_MAX = 30;

const hasFailed = (trial) => trial.state === 'failed';
const setView = (trials) => setParams({ trials, from: '' });

/** `chosen` are the trials that the user has selected in a chart. Without it, the table has all trials. */
export function Trials({ sweep, chosen }) {
  const views = [
    ...(sweep.best ? [['best', 'Best first']] : []),
    ['all', 'All, by number'],
    ...STATES.filter((state) => sweep.trials[state] || state === param('trials')).map((state) => [
      state,
      capitalized(state),
    ]),
  ];
  const [view] = views.find(([name]) => name === param('trials')) ?? views[0];
  const from = Math.min(Math.max(0, parseInt(param('from')) || 0), sweep.trials.total);
  const query = { best: 'sort=best', all: 'sort=number' }[view] ?? `state=${view}`;
  const url = path`/sweeps/${sweep.id}/trials?offset=${from}&limit=${PAGE}&` + query;
  const { data, error } = useQuery(!chosen && url, (signal) => get(url, signal), {
    every: isActive(sweep) ? 3000 : 60_000,
  });
  const page = chosen ? { trials: chosen.slice(from, from + PAGE), total: chosen.length } : data;
  const trials = page?.trials ?? [];
  const started = trials.filter((trial) => trial.attempts).map((trial) => trial.job);
  const keys = sweep.objective ? [sweep.objective.metric] : [];
  const valuesOf = useSparklines(started, keys, isActive(sweep));
  useKeys({ c: started.length > 1 && (() => go(compareHref(started))) });
  const filter = roundsFilter(sweep);
  const actions = html`
    <a class="link wide" href=${projectHref(sweep.project, { filter })}>Open in Jobs</a>
    ${started.length > 1 && html`<${Button} icon="compare" href=${compareHref(started)}>Compare ${started.length}<//>`}
    ${!chosen && html`<${Select} label="Trials to show" options=${views} value=${view} onChange=${setView} />`}
    ${page && (page.total > PAGE || from > 0) && html`<${Pager} from=${from} total=${page.total} />`}
  `;
  const columns = columnsOf(sweep, trials, (trial) => valuesOf(trial.job, keys[0]));
  return html`
    <${Section}
      title="Trials"
      note=${page && count(page.total) + (chosen ? ' selected in the chart' : view === 'best' ? ' with a result' : '')}
      actions=${actions}
    >
      <div class="trials">
        ${page && html`<${Table} columns=${columns} rows=${trials} keyOf=${(trial) => trial.number} />`}
        ${!page && html`<${Pending} error=${error} />`}
      </div>
      ${page && !trials.length && html`<p class="hint">There is no such trial.</p>`}
      ${page && html`<${ErrorNotice} error=${error} />`}
    <//>
  `;
}

function columnsOf(sweep, trials, curveOf) {
  const link = (trial) => html`
    <span class="job-link">
      <${StateIcon} state=${trial.state} />
      <a href=${jobHref(trial.job)}>Trial ${trial.number}</a>
    </span>
  `;
  const result = (trial) =>
    trial.not_finite
      ? html`<span class="worse">${metric({ f: trial.not_finite })}</span>`
      : trial.value !== null &&
        html`<${trial.number === sweep.best?.number ? 'b' : 'span'} title=${value(trial.value, 15)}
          >${metric(trial.value)}<//
        >`;
  function parameterColumn({ name }) {
    const isNumber = trials.some((trial) => typeof trial.params[name] === 'number');
    const items = trials.map((trial) => trial.params[name]);
    const [number, label] = [alike(items, 3), shortLabels(items, 24)];
    const text = (item) => (typeof item === 'number' ? number(item) : label(item));
    const cell = ({ params }) => html`<span title=${value(params[name], 15)}>${text(params[name])}</span>`;
    return [name, cell, isNumber ? 'number' : ''];
  }
  const parameters = parametersOf(sweep, trials).filter(({ values }) => values.length !== 1);
  return [
    ['Trial', link],
    sweep.objective && [objectiveName(sweep.objective), result, 'number'],
    trials.some((trial) => trial.step > 0) && [
      'Curve',
      (trial) => html`<${Sparkline} values=${curveOf(trial)} />`,
      'wide',
    ],
    (sweep.scheduler || isSummarized(sweep.objective)) && [
      'Step',
      (trial) => trial.step !== null && count(trial.step),
      'number',
    ],
    ...parameters.slice(0, PARAMETERS_MAX).map(parameterColumn),
    sweep.scheduler === 'pbt' && ['Copied from', ({ copied_from: from }) => from !== null && `Trial ${from}`],
    ['State', (trial) => trial.state, 'muted'],
    trials.some(hasFailed) && [
      'Error',
      (trial) => hasFailed(trial) && html`<${FailureOfJob} id=${trial.job} />`,
      'from-job error',
    ],
    ['Node', (trial) => trial.node],
    ['Duration', (trial) => trial.compute_ms > 0 && duration(trial.compute_ms), 'number'],
  ].filter(Boolean);
}

function Pager({ from, total }) {
  const step = (icon, label, next, disabled) => html`
    <${Button}
      kind="quiet"
      ...${{ icon, label, disabled }}
      onClick=${() => setParams({ from: next || '' }, { replace: true })}
    />
  `;
  return html`
    <span class="row">
      ${step('left', 'Previous trials', Math.max(0, from - PAGE), from === 0)}
      <span class="muted number">${count(Math.min(total, from + 1))}–${count(Math.min(total, from + PAGE))}</span>
      ${step('right', 'Next trials', from + PAGE, from + PAGE >= total)}
    </span>
  `;
}
