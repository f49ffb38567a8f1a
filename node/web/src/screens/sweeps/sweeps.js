// The list of sweeps, the newest first.

import { html } from '../../vendor/preact.js';
import { get } from '../../core/api.js';
import { count, metric, plural } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { href, param, projectHref, sweepHref, useTitle } from '../../core/route.js';
import { Empty, ErrorNotice, PageHead, Pending, Table, Time } from '../../ui/basics.js';
import { StateIcon } from '../../ui/icons.js';
import { Command } from '../../ui/overlays.js';
import { BudgetBar, timeText } from './budget.js';
import { endedCount, method, objectiveName, sweepName } from './model.js';

const [LISTED, LISTED_MAX] = [50, 500];
const EXAMPLE = `program: train.py
method: tpe
metric: {name: loss, goal: minimize}
max_trials: 20
parameters:
  lr: {min: 0.00001, max: 0.1, log: true}
  layers: [1, 2, 4]`;

const name = (sweep) => html`
  <span class="job-link">
    <${StateIcon} state=${sweep.state} />
    <a class="cut" href=${sweepHref(sweep.id)} title=${sweepName(sweep)}>${sweepName(sweep)}</a>
    <a class="faint cut wide project" href=${projectHref(sweep.project)}>${sweep.project}</a>
  </span>
`;
const best = ({ best, objective }) =>
  best && html`<span class="faint wide">${objectiveName(objective)} </span>${metric(best.value)}`;

const COLUMNS = [
  ['Sweep', name, 'grow'],
  ['User', (sweep) => sweep.user, 'wide'],
  ['Method', method, 'muted wide'],
  ['Best', best, 'number'],
  ['Trials', ({ trials }) => `${count(endedCount(trials) - trials.stopped)} of ${count(trials.total)}`, 'number'],
  ['', ({ trials }) => html`<${BudgetBar} trials=${trials} />`, 'wide'],
  ['Time', (sweep) => (sweep.state === 'paused' ? 'paused' : timeText(sweep)), 'muted wide'],
  ['Submitted', (sweep) => html`<${Time} at=${sweep.submitted_unix_ms} />`, 'number muted wide'],
];

export default function Sweeps() {
  useTitle('Sweeps');
  const url = `/sweeps?limit=${param('all') ? LISTED_MAX : LISTED}`;
  const { data, error } = useQuery(url, (signal) => get(url, signal), { every: 10_000 });
  if (!data) return html`<${Pending} error=${error} />`;
  const { sweeps } = data;
  const running = sweeps.filter((sweep) => sweep.state === 'running').length;
  const lead = running > 0 && `${plural(running, 'sweep')} ${running === 1 ? 'is' : 'are'} running.`;
  const more = html`<a class="link" href=${href('/sweeps', { all: 1 })}>Show older sweeps</a>`;
  return html`
    <${PageHead} title="Sweeps" lead=${lead} />
    <${ErrorNotice} error=${error} />
    ${sweeps.length ? html`<${Table} columns=${COLUMNS} rows=${sweeps} keyOf=${({ id }) => id} />` : html`<${None} />`}
    ${sweeps.length === LISTED && !param('all') && more}
    ${sweeps.length === LISTED_MAX && html`<p class="hint">These are the newest ${LISTED_MAX} sweeps.</p>`}
  `;
}

function None() {
  return html`
    <${Empty} title="There are no sweeps yet">
      <p>A sweep runs your program with many parameters, and finds the best. Save this as <code>sweep.yaml</code>:</p>
      <${Command} text=${EXAMPLE} />
      <${Command} text="fnode sweep start sweep.yaml" />
    <//>
  `;
}
