// The screen of one schedule: what each tick did, with the next runs and the settings beside it.

import { html } from '../../vendor/preact.js';
import { mayChange, path, send } from '../../core/api.js';
import { count, period, plural, roughly, sentence, sum } from '../../core/format.js';
import { useKeys } from '../../core/keys.js';
import { useGet } from '../../core/live.js';
import { go, jobHref, pipelineHref, useTitle } from '../../core/route.js';
import { Button, ErrorNotice, Facts, Notice, PageHead, Pending, Section } from '../../ui/basics.js';
import { FailureOfJob } from '../../ui/failures.js';
import { List, Missing } from '../../ui/lists.js';
import { act, ask, Command, confirmRemoval, Menu } from '../../ui/overlays.js';
import { StateText } from '../../ui/state.js';
import { joinWords, requirements } from '../job/command.js';
import { useJobColumns } from '../versions/results.js';
import { askToEdit, nextRuns, OVERLAPS, tickText } from './edit.js';

const LOOKS = { active: 'calendar', ended: 'stopped' };
const HISTORY_SHOWN = 20;
const METRICS_MAX = 2;

/** The address of what a tick has started. A skipped tick has none. */
function runHref({ job, pipeline }, tab) {
  if (pipeline) return pipelineHref(pipeline);
  return job ? jobHref(job, { tab }) : undefined;
}

export const failure = ({ job, state }) => job && state === 'failed' && html`<${FailureOfJob} id=${job} />`;

export const State = (props) => html`<${StateText} look=${LOOKS[props.state]} ...${props} />`;

/** What came of a tick. */
export function Result({ state, ...run }) {
  if (!runHref(run)) return html`<span class="row warning"><${StateText} state="skipped" /></span>`;
  return state ? html`<${StateText} state=${state} />` : html`<${StateText} state="deleted" look="trash" />`;
}

function LostToken({ url, schedule }) {
  const takeOver = () =>
    ask({
      title: `Take over ${schedule.name}?`,
      text: 'It then runs with your rights, so check first what it runs.',
      confirm: 'Take it over',
      change: () => ['PATCH', url, { paused: false }],
      done: `Resumed ${schedule.name}`,
    });
  return html`
    <${Notice} kind="warning">
      It skips its runs, because its token has ended.
      ${mayChange(schedule) && html` <${Button} onClick=${takeOver}>Take it over<//>`}
    <//>
  `;
}

export function Schedule({ name }) {
  const url = path`/schedules/${name}`;
  const { data: schedule, error } = useGet(url, 10_000);
  useTitle(name);
  if (error?.code === 'not_found') return html`<${Missing} title="The schedule ${name}" list="schedules" />`;
  if (!schedule) return html`<${Pending} error=${error} />`;
  const { project, state, next, words, timezone, pattern, user, last } = schedule;
  const lead = html`
    <span class="summary row wrap">
      <b>${words}</b><span>${timezone}</span><code>${pattern}</code><span>by ${user}</span>
    </span>
  `;
  return html`
    <${PageHead}
      list="schedules"
      project=${project}
      title=${name}
      badge=${html`<${State} state=${state} isBadge />`}
      lead=${lead}
    >
      ${mayChange(schedule) && html`<${Actions} url=${url} schedule=${schedule} />`}
    <//>
    <${ErrorNotice} error=${error} />
    ${schedule.has_lost_token && html`<${LostToken} url=${url} schedule=${schedule} />`}
    ${last?.state === 'failed' && html`<${LastFailed} ...${last} />`}
    <div class="columns apart">
      <${History} ...${schedule} url=${mayChange(schedule) && url} />
      <aside class="sections">
        <${Section} title="Next runs">
          <${Facts} facts=${nextRuns(next)} />
          ${state === 'paused' && html`<p class="hint">Nothing runs until it is resumed.</p>`}
          ${state === 'ended' && html`<p class="hint">It has no more ticks.</p>`}
        <//>
        <${Settings} ...${schedule} />
      </aside>
    </div>
  `;
}

function LastFailed(run) {
  const link = html`<a class="link" href=${runHref(run, 'log')}>Show the ${run.job ? 'log' : 'pipeline'}</a>`;
  return html`<${Notice} kind="failed"
    ><b>The last run has failed.</b> ${link}
    <p class="breakable">${failure(run)}</p><//
  >`;
}

/** With the `url` of the schedule, a skipped tick can be run. */
function History({ history, next, url }) {
  function action({ job, state, tick, ...run }) {
    if (job) return state && html`<a class="link" href=${jobHref(job, { tab: 'log' })}>Log</a>`;
    if (!url || run.pipeline || history.some((row) => row.for_tick?.unix_ms === tick.unix_ms)) return null;
    const start = () => send('POST', `${url}/run`, { tick: new Date(tick.unix_ms).toISOString() });
    return html`<button class="link" onClick=${() => act(start, `Started the run of ${tickText(tick)}`)}>Run</button>`;
  }
  const tick = (row) => html`<a class="tick" href=${runHref(row)}>${tickText(row.tick)}</a>`;
  const reason = ({ reason, count: ticks, first, ...run }) =>
    failure(run) ||
    `${ticks > 1 && first ? `${count(ticks)} ticks since ${tickText(first)}. ` : ''}${sentence(reason)}`;
  const result = (row) => html`<${Result} ...${row} /><small class="narrow-only">${reason(row)}</small>`;
  const runOf = ({ job, pipeline }) => ({ job: job ?? pipeline });
  const { metrics } = useJobColumns(history.map(runOf), METRICS_MAX);
  const columns = [
    ['Tick', tick],
    ['Result', result, 'result'],
    ...metrics.map(([title, cell, style]) => [title, (row) => cell(runOf(row)), style]),
    ['Reason', reason, 'text muted wide'],
    ['', action, 'number wide'],
  ];
  const runs = history.filter((row) => runHref(row)).length;
  const skipped = sum(history, (row) => (runHref(row) ? 0 : row.count));
  const note = history.length > 0 && plural(runs, 'run') + (skipped ? `, ${plural(skipped, 'tick')} skipped` : '');
  const first = next.length ? ` The first run is in ${roughly(next[0].unix_ms - Date.now())}.` : '';
  return html`
    <${Section} title="History" note=${note}>
      ${
        history.length
          ? html`<${List} columns=${columns} rows=${history} step=${HISTORY_SHOWN} />`
          : html`<p class="hint">It has not run yet.${first}</p>`
      }
    <//>
  `;
}

function Settings({ job, command, overlap, node, state, catch_up_s: catchUp, jitter_s: jitter, ...schedule }) {
  const jobs = job ? [job] : (schedule.pipeline?.definition.steps.map((step) => step.job) ?? []);
  const checkout = jobs.find((job) => job.checkout)?.checkout;
  const inZone = (unixMs) =>
    `${new Date(unixMs).toLocaleString('sv', { timeZone: schedule.timezone })} in ${schedule.timezone}`;
  const facts = Object.entries({
    'Code from': schedule.files_unix_ms && inZone(schedule.files_unix_ms),
    Commit:
      checkout && html`<code>${checkout.commit.slice(0, 7)}</code>${checkout.is_dirty && ', with uncommitted changes'}`,
    Name: schedule.pipeline?.name,
    Steps: schedule.pipeline?.definition.steps.length,
    Image: job?.image && html`<code>${job.image}</code>`,
    Requires: job && requirements(job),
    'If a run has not ended': OVERLAPS[overlap],
    'A missed tick': catchUp ? `Runs up to ${period(catchUp)} late` : 'Is skipped',
    'Random delay': jitter && `Up to ${period(jitter)}`,
    From: schedule.start_unix_ms && inZone(schedule.start_unix_ms),
    Until: schedule.end_unix_ms && inZone(schedule.end_unix_ms),
    'Next submitted by': state === 'active' && node,
  });
  return html`
    <${Section} title=${job ? 'Job' : 'Pipeline'}>
      ${job && command.length > 0 && html`<${Command} text=${joinWords(command)} />`}
      <${Facts} facts=${facts} />
    <//>
  `;
}

function Actions({ url, schedule }) {
  const { name, state } = schedule;
  const set = (paused) => () => send('PATCH', url, { paused });
  const pause = () => act(set(true), `Paused ${name}`, set(false));
  const resume = () => act(set(false), `Resumed ${name}`, set(true));
  async function start() {
    const tick = await send('POST', `${url}/run`);
    if (!runHref(tick)) throw new Error(sentence(tick.reason));
  }
  const run = () => act(start, `Started a run of ${name}`);
  useKeys({ r: run });
  return html`
    <${Menu} icon="more" label="More actions" kind="quiet">
      <${Button} kind="danger" onClick=${() => askToRemove(url, name)}>Remove<//>
    <//>
    <${Button} icon="edit" onClick=${() => askToEdit(url, schedule)}>Edit<//>
    ${state === 'active' && html`<${Button} icon="paused" onClick=${pause}>Pause<//>`}
    ${state === 'paused' && html`<${Button} icon="calendar" onClick=${resume}>Resume<//>`}
    <${Button} icon="play" kind="primary" onClick=${run}>Run now<//>
  `;
}

function askToRemove(url, name) {
  const text = 'Its history is removed. This cannot be undone.';
  confirmRemoval(name, 'the schedule', text, { change: () => ['DELETE', url], after: () => go('#/schedules') });
}
