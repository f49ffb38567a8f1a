// The screen of one pipeline: the graph of its steps, and a table with their jobs.

import { html } from '../../vendor/preact.js';
import { mayChange, path, send } from '../../core/api.js';
import { metric, plural, sentence, value } from '../../core/format.js';
import { byImportance } from '../../core/job.js';
import { useKeys } from '../../core/keys.js';
import { useGet } from '../../core/live.js';
import { sortedParams } from '../../core/relevance.js';
import { go, jobHref, sweepHref, useTitle } from '../../core/route.js';
import { Button, ErrorNotice, Facts, Notice, PageHead, Pending, Section, Time } from '../../ui/basics.js';
import { ChangeSection, useChange } from '../../ui/change.js';
import { Graph } from '../../ui/graph.js';
import { Icon } from '../../ui/icons.js';
import { List, Missing } from '../../ui/lists.js';
import { act, ask, confirmRemoval, confirmStop, copy, Menu } from '../../ui/overlays.js';
import { StateText } from '../../ui/state.js';
import { placeSteps } from './layout.js';
import { caption, countsText, elapsed, LOOKS, needsText, stepState } from './model.js';

const FAILURES_MAX = 3;

const lookOf = (step) => LOOKS[step.state] ?? stepState(step);
const stepHref = ({ sweep, job }) => (job ? (sweep ? sweepHref(sweep) : jobHref(job.id)) : undefined);
const trialsLink = (sweep) => html`<a class="link" href=${sweepHref(sweep)}>Trials</a>`;
const logLink = (id, text) => html`<a class="link" href=${jobHref(id, { tab: 'log' })}>${text}</a>`;

export function Pipeline({ id }) {
  const { data: pipeline, error } = useGet(path`/pipelines/${id}`, ({ state }) =>
    state === 'running' ? 2000 : 30_000,
  );
  const isRunning = pipeline?.state === 'running';
  const whole = useGet(pipeline && path`/experiments?ids=${pipeline.id}`, isRunning ? 5000 : 30_000).data?.jobs[0];
  const change = useChange(whole?.id, !isRunning);
  useTitle(pipeline?.name ?? 'Pipeline');
  if (error?.code === 'not_found') return html`<${Missing} title="This pipeline" list="pipelines" />`;
  if (!pipeline) return html`<${Pending} error=${error} />`;
  const { name, project, state, steps, counts } = pipeline;
  const varied = change?.differences.map(({ name }) => name.replace(/^params\./, ''));
  const all = sortedParams(Object.entries({ ...pipeline.params, ...whole?.params }), [], varied);
  const params = all.map(([name, item]) => [name, value(item, 15) || '""']);
  const results = Object.entries(whole?.metrics ?? {}).sort(([one], [other]) => byImportance(one, other));
  const metrics = results.map(([name, summary]) => [name, metric(summary[summary.summary ?? 'last'])]);
  const failed = steps.filter((step) => step.state === 'failed').slice(0, FAILURES_MAX);
  return html`
    <${PageHead}
      list="pipelines"
      project=${project}
      title=${name}
      badge=${html`<${StateText} state=${state} look=${LOOKS[state]} isBadge />`}
      lead=${html`<${Summary} pipeline=${pipeline} />`}
    >
      <${Actions} pipeline=${pipeline} />
    <//>
    <${ErrorNotice} error=${error} />
    ${failed.map((step) => html`<${Failure} ...${step} />`)}
    ${state === 'incomplete' && html`<${Notice} kind="warning">Some steps have no job. A retry submits them.<//>`}
    <div class="sections pipeline">
      <${ChangeSection} change=${change} />
      <${Section} title="Steps" note=${countsText(counts)}>
        <${Graph} ...${placeSteps(steps)} describe=${describe} />
      <//>
      <div class=${params.length || metrics.length ? 'columns' : ''}>
        <${Jobs} pipeline=${pipeline} />
        <div class="sections">
          ${metrics.length > 0 && html`<${Section} title="Metrics"><${Facts} facts=${metrics} limit=${10} /><//>`}
          ${params.length > 0 && html`<${Section} title="Parameters"><${Facts} facts=${params} limit=${10} /><//>`}
        </div>
      </div>
    </div>
  `;
}

function describe(step) {
  return {
    icon: html`<span class="state" role="img" aria-label=${stepState(step)}><${Icon} name=${lookOf(step)} /></span>`,
    kind: lookOf(step),
    href: stepHref(step),
    title: step.name,
    caption: caption(step),
  };
}

function Summary({ pipeline }) {
  const { user, state, file, retries, submitted_unix_ms: submitted } = pipeline;
  const took = elapsed(submitted, pipeline);
  const ended = pipeline.retries ? 'last try ended after' : 'took';
  return html`
    <span class="summary row wrap">
      <span>by ${user}</span>
      <${Time} at=${submitted} />
      ${took && html`<span>${state === 'running' ? 'running for' : ended} ${took}</span>`}
      ${retries > 0 && html`<span>try ${retries + 1}</span>`} ${file && html`<code>${file}</code>`}
    </span>
  `;
}

function Failure({ name, reason, job, sweep }) {
  const link = sweep ? trialsLink(sweep) : job && logLink(job.id, 'Show the log');
  return html` <${Notice} kind="failed"> <b>The step ${name} has failed.</b> ${sentence(reason)} ${link} <//> `;
}

function Jobs({ pipeline }) {
  const name = ({ name, job, sweep, reason, is_reused: isReused }) => {
    const note = job?.paused || reason || (isReused ? 'kept from an earlier try' : '');
    return html`
      <span class="job-link">
        <a class="cut" href=${stepHref({ sweep, job })}>${name}</a>
        <span class="faint cut wide" title=${note}>${note}</span>
      </span>
    `;
  };
  const mayRetry = mayChange(pipeline) && pipeline.state !== 'running';
  const links = ({ name, job, sweep, earlier_jobs: earlier }) => html`
    <span class="row end">
      ${!sweep && earlier.length > 0 && html`<span class="wide">${logLink(earlier.at(-1), 'Earlier log')}</span>`}
      ${sweep ? trialsLink(sweep) : job?.started_unix_ms && logLink(job.id, 'Log')}
      ${
        mayRetry &&
        html`<${Button}
          kind="quiet small"
          icon="again"
          label="Run again from ${name}"
          onClick=${() => askToRepeat(pipeline, name)}
        />`
      }
    </span>
  `;
  const columns = [
    ['Step', name, 'grow'],
    ['State', (step) => html`<${StateText} state=${stepState(step)} look=${lookOf(step)} />`],
    ['Needs', (step) => html`<span title=${needsText(step)}>${needsText(step)}</span>`, 'grow needs muted wide'],
    ['Node', ({ job }) => job?.node?.name, 'wide'],
    ['Duration', ({ job }) => job && elapsed(job.started_unix_ms, job), 'number wide'],
    ['', links, 'number'],
  ];
  return html`
    <${Section} title="Jobs"><${List} columns=${columns} rows=${pipeline.steps} keyOf=${({ name }) => name} /><//>
  `;
}

function Actions({ pipeline }) {
  const { id, name, state } = pipeline;
  const isOwn = mayChange(pipeline);
  const stop = isOwn && state === 'running' && (() => askToStop(pipeline));
  const retry =
    isOwn &&
    !['running', 'completed'].includes(state) &&
    (() => act(() => send('POST', path`/pipelines/${id}/retry`, {}), `Retrying ${name}`));
  useKeys({ s: stop, r: retry });
  return html`
    <${Menu} icon="more" label="More actions" kind="quiet">
      <${Button} onClick=${() => copy(id)}>Copy the id<//>
      ${isOwn && !stop && html`<${Button} kind="danger" onClick=${() => askToRemove(pipeline)}>Remove<//>`}
    <//>
    ${retry && html`<${Button} icon="again" kind="primary" onClick=${retry}>Retry<//>`}
    ${stop && html`<${Button} icon="stopped" kind="danger" onClick=${stop}>Stop<//>`}
  `;
}

function askToRepeat({ id }, step) {
  ask({
    title: `Run again from ${step}?`,
    text: 'This step, the steps after it, and all steps that have not succeeded get new jobs. The others are kept.',
    confirm: 'Run again',
    run: () => send('POST', path`/pipelines/${id}/retry`, { from: [step] }),
    done: `Running again from ${step}`,
  });
}

function askToStop({ id, name, counts: { waiting = 0, queued = 0, running = 0 } }) {
  const text = 'Completed steps stay. A retry continues after them.';
  confirmStop(name, plural(waiting + queued + running, 'step'), text, {
    run: () => send('POST', path`/pipelines/${id}/stop`),
  });
}

function askToRemove({ id, name }) {
  const text = 'This cannot be undone.';
  confirmRemoval(name, 'the pipeline', text, {
    change: () => ['DELETE', path`/pipelines/${id}`],
    after: () => go('#/pipelines'),
  });
}
