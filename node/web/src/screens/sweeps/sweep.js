// The screen of one sweep. Its charts show a sample of the trials, so their work does not grow with the sweep.

import { html } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { count, delta, metric, parameter, plural, sentence, value } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { jobHref, params, setParams, useTitle } from '../../core/route.js';
import { Bar, Button, ErrorNotice, Facts, Notice, PageHead, Pending, Section, Time } from '../../ui/basics.js';
import { Missing } from '../../ui/lists.js';
import { copy } from '../../ui/overlays.js';
import { StateText } from '../../ui/state.js';
import { brushed, differs, readBrushes, writeBrushes } from '../compare/model.js';
import { Parallel } from '../compare/parameters.js';
import { Actions } from './actions.js';
import { Budget, StateLink } from './budget.js';
import { History, Milestones, Slices } from './charts.js';
import { FailedTrials } from './failures.js';
import {
  finding,
  isActive,
  method,
  parameterAxis,
  parametersOf,
  resultAxis,
  rowsOf,
  shadeOf,
  signOf,
  sweepName,
  thinned,
  isSummarized,
  objectiveName,
} from './model.js';
import { Trials } from './trials.js';

/** The history shows this many evenly spread trials, and the best ones in addition. */
const [SAMPLE, BEST] = [1000, 20];
/** Number of trials in the other charts. More lines only hide each other. */
const LINES_MAX = 250;
const [AXES_MAX, BARS_MAX] = [8, 7];

const setBrushes = (brushes) => setParams({ brush: writeBrushes(brushes), from: '' });

async function load(url, signal) {
  // The first request makes the node read the trials, and the others use its result.
  const sweep = await get(url, signal);
  const sample = await get(`${url}/trials?sort=sample&limit=${SAMPLE}`, signal);
  const isSample = sample.total > sample.trials.length;
  const best = isSample ? (await get(`${url}/trials?sort=best&limit=${BEST}`, signal)).trials : [];
  return { sweep, trials: [...sample.trials, ...best], total: sample.total };
}

export default function Sweep({ parts: [id] }) {
  const url = path`/sweeps/${id}`;
  const { data, error } = useQuery(url, (signal) => load(url, signal), {
    every: ({ sweep }) => (isActive(sweep) ? 3000 : 60_000),
  });
  useTitle(data ? sweepName(data.sweep) : 'Sweep');
  if (error?.code === 'not_found') return html`<${Missing} title="This sweep" list="sweeps" verb="deleted" />`;
  if (!data) return html`<${Pending} error=${error} />`;
  const { sweep } = data;
  const { running, waiting, failed } = sweep.trials;
  return html`
    <${PageHead}
      list="sweeps"
      project=${sweep.project}
      title=${sweepName(sweep)}
      badge=${html`<${StateText} isBadge state=${sweep.state} />`}
      lead=${html`<${Summary} ...${sweep} />`}
    >
      <${Actions} sweep=${sweep} />
    <//>
    <${ErrorNotice} error=${error} />
    <${Budget} sweep=${sweep} />
    ${
      sweep.reason &&
      html`
        <${Notice} kind=${sweep.state === 'failed' ? 'failed' : 'info'}>
          The sweep has ended because ${sweep.reason}.${' '}
          ${failed > 0 && html`<${StateLink} class="link" state="failed">Show the failed trials<//>`}
        <//>
      `
    }
    ${failed > 0 && html`<${FailedTrials} sweep=${sweep} />`}
    ${sweep.warning && html`<${Notice} kind="warning">${sentence(sweep.warning)}<//>`}
    ${sweep.state === 'running' && waiting > 0 && !running && html`<${WhyWaiting} id=${sweep.rounds.at(-1)} />`}
    <${Results} ...${data} />
  `;
}

function Summary({ user, objective, max_concurrent: atOnce, submitted_unix_ms: submitted, ...sweep }) {
  const target = objective?.target != null ? ` until ${value(objective.target)}` : '';
  return html`
    <span class="summary row wrap">
      <span>by ${user}</span>
      ${objective && html`<span>${objective.goal}s ${objective.metric}${target} (${objective.summary} value)</span>`}
      <span>${method(sweep)}</span>
      ${atOnce && html`<span>${plural(atOnce, 'trial')} at once</span>`}
      <${Time} at=${submitted} />
    </span>
  `;
}

/** It appears late, because no trial runs for a moment between two trials. */
function WhyWaiting({ id }) {
  const url = path`/jobs/${id}/explanation`;
  const { data } = useQuery(url, (signal) => get(url, signal), { every: 3000, delay: 4000 });
  return (
    data?.state === 'queued' &&
    html`<${Notice} kind="warning"><b>${sentence(data.summary)}</b> ${sentence(data.help)}<//>`
  );
}

/** Marks the trial under the pointer in all charts. It changes attributes, because rendering them again is slow. */
function highlight({ target, currentTarget: charts }) {
  const address = target.closest('a')?.getAttribute('href');
  for (const link of charts.querySelectorAll('[data-lit]')) link.removeAttribute('data-lit');
  if (!address) return;
  for (const link of charts.querySelectorAll(`svg a[href="${CSS.escape(address)}"]`)) link.setAttribute('data-lit', '');
}

function Results({ sweep, trials, total }) {
  const all = parametersOf(sweep, trials);
  const rows = rowsOf(sweep, trials, all);
  if (!rows.length || !sweep.objective) {
    return html`<div class="sections"><${Space} ...${sweep} /><${Trials} sweep=${sweep} /></div>`;
  }
  const varied = all.filter(({ column }) => differs(rows, column));
  const ranked = varied.toSorted((one, other) => (other.importance ?? 0) - (one.importance ?? 0));
  const wanted = params('parallel').flatMap((column) => varied.filter((it) => it.column === column));
  const parameters = wanted.length ? wanted : varied.filter((it) => ranked.indexOf(it) < AXES_MAX);
  const axis = resultAxis(
    rows.map((row) => row.value),
    signOf(sweep),
  );
  const axes = [
    ...parameters.map((it) => parameterAxis(it, rows)),
    { ...axis, column: `metric:${sweep.objective.metric}` },
  ];
  const brushes = readBrushes(params('brush'));
  const kept = new Set(brushed(rows, axes, brushes));
  const places = new Map(rows.map((row, place) => [row, place]));
  const styleOf = (row) => ({ color: shadeOf(places.get(row), rows.length), isMuted: places.get(row) > 2 });
  const drawn = (rows) => [...rows.slice(0, BEST), ...thinned(rows.slice(BEST), LINES_MAX - BEST)].reverse();
  const chart = { sweep, axis, styleOf, rows: drawn(rows), isKept: (row) => kept.has(row) };
  const note = total > rows.length && `${count(rows.length)} of ${count(total)} results`;
  return html`
    <div class="sections" onPointerOver=${highlight} onFocusIn=${highlight}>
      <div class="columns apart sweep">
        <${Best} sweep=${sweep} rows=${rows} parameters=${all} />
        <${History} ...${chart} rows=${rows.toReversed()} note=${note} />
        ${
          varied.length > 0 &&
          html`
            <${Importance} parameters=${ranked} rows=${rows} />
            <${Parallel}
              jobs=${drawn([...kept])}
              columns=${varied.map(({ column }) => column)}
              noun="trials"
              ...${{ axes, styleOf, brushes, setBrushes }}
            >
              <span class="row muted wide">worse <i class="shades" /> better</span>
            <//>
          `
        }
        ${sweep.rungs.length > 0 && html`<${Rungs} rungs=${sweep.rungs} /><${Milestones} ...${chart} />`}
      </div>
      ${varied.length > 0 && html`<${Slices} ...${chart} parameters=${parameters} />`}
      <${Trials} sweep=${sweep} chosen=${axes.some(({ column }) => brushes[column]) && [...kept]} />
    </div>
  `;
}

/** Stands in for the charts while there is no result. */
function Space({ parameters, constraints, objective }) {
  const facts = [
    ...parameters.map(({ name, range, when }) => [name, range + (when && `, if ${when}`)]),
    ...constraints.map((text) => ['constraint', html`<code>${text}</code>`]),
  ];
  const note = objective ? `charts appear when a trial has a finite ${objective.metric}` : 'this sweep has no metric';
  return (
    facts.length > 0 &&
    html`
      <div class="columns even">
        <${Section} title="Parameters" note=${note}><${Facts} facts=${facts} limit=${10} /><//>
      </div>
    `
  );
}

function Best({ sweep, rows, parameters }) {
  const { best, objective } = sweep;
  const title = isActive(sweep) ? 'Best so far' : 'Best trial';
  if (!best) return html`<${Section} title=${title}><p class="hint">Only failed trials have a result.</p><//>`;
  const completed = rows.filter((row) => row.state === 'completed');
  const hasStep = best.state !== 'completed' || isSummarized(objective);
  const step = hasStep && ` at step ${count(best.step)}`;
  const shown = best.mean ?? best.value;
  const gain = completed.length > 2 && shown - completed[completed.length >> 1].value;
  const facts = parameters.map(({ name }) => [
    name,
    name in best.params && html`<span title=${value(best.params[name], 15)}>${parameter(best.params[name])}</span>`,
  ]);
  return html`
    <${Section} title=${title} actions=${html`<a class="link" href=${jobHref(best.job)}>Trial ${best.number}</a>`}>
      <div class="row best">
        <b title=${value(shown, 15)}>${metric(shown)}</b>
        <p class="muted">
          ${objectiveName(objective)}${best.seeds ? `, mean of ${best.seeds} seeds` : step}<br />
          ${gain * signOf(sweep) > 0 && html`<span class="better">${delta(gain)}</span> to the median`}
        </p>
      </div>
      <${Facts} facts=${facts} limit=${6} />
      <div class="row wrap below">
        <${Button} kind="primary" href=${jobHref(best.job)}>Open the job<//>
        <${Button} icon="copy" onClick=${() => copy(JSON.stringify(best.params, null, 2))}>Copy as JSON<//>
      </div>
    <//>
  `;
}

/** Each line is `[name, share of the width, texts…]`. */
function Bars({ lines }) {
  return html`
    <div class="bars">
      ${lines.map(
        ([name, share, ...texts]) => html`
          <div key=${name}>
            <span class="cut" title=${name}>${name}</span>
            <${Bar} kind="running" share=${share} />
            ${texts.map((text) => html`<span class="number">${text}</span>`)}
          </div>
        `,
      )}
    </div>
  `;
}

function Importance({ parameters, rows }) {
  const known = parameters.filter(({ importance }) => importance != null).slice(0, BARS_MAX);
  const line = ({ name, importance }) => [name, importance / known[0].importance, `${Math.round(importance * 100)} %`];
  return html`
    <${Section} title="Importance" note="what sets the best trials apart">
      ${
        known.length
          ? html`<${Bars} lines=${known.map(line)} />
              <p class="finding">${finding(known[0], rows)}</p>`
          : html`<p class="hint">It appears when enough trials have ended with different results.</p>`
      }
    <//>
  `;
}

function Rungs({ rungs }) {
  const most = Math.max(...thinned(rungs, BARS_MAX).map((rung) => rung.trials));
  const line = ({ step, trials, best }) => [
    `Step ${count(step)}`,
    trials / most,
    count(trials),
    metric(best ?? undefined),
  ];
  return html`
    <${Section} title="Rungs" note="trials that came so far, and their best">
      <${Bars} lines=${thinned(rungs, BARS_MAX).map(line)} />
    <//>
  `;
}
