// The first screen: what runs and where, what waits and why, and what is free.

import { html } from '../../vendor/preact.js';
import { Sparkline, useSparklines } from '../../charts/sparkline.js';
import { get, path, session } from '../../core/api.js';
import { bytes, count, duration, plural, roughly, sentence, sum } from '../../core/format.js';
import { jobName } from '../../core/job.js';
import { useGet, useQuery } from '../../core/live.js';
import { href, jobHref, useTitle } from '../../core/route.js';
import { Bar, ErrorNotice, JobLink, PageHead, Pending, Section, Table, Time } from '../../ui/basics.js';
import { failureOf, FailureOfJob, FailureText } from '../../ui/failures.js';
import { Icon } from '../../ui/icons.js';
import { WithJobNames } from '../../ui/job-names.js';
import { Command } from '../../ui/overlays.js';
import { acceptsJobs, combineArrays, freeGpus, headline, isReachable, partsOf, reservation, room } from './capacity.js';
import { Pools } from './pools.js';
import { Topology } from './topology.js';

const RUNNING_MAX = 30;
/** The node lists this many ended jobs. Further ones are older failures of the user. */
const ENDED_LATEST = 6;
const IDLE_GPU_PERCENT = 5;
const LOSS_NAMES = ['loss', 'train_loss', 'train/loss'];
const FIRST_STEPS = [
  [
    'Run a job',
    'Do this in the directory of your project. The job appears here by itself.',
    'fnode submit --follow -- python3 train.py',
  ],
  [
    'Add a node',
    'The other machine needs the fnode program, and nothing else.',
    'fnode invite | ssh other-machine fnode start --detach --join -',
  ],
  ['Keep your tools', 'Scripts that log to MLflow need one variable.', `export MLFLOW_TRACKING_URI=${location.origin}`],
];

const allJobs = (filter, sort) => html`<a class="link" href=${href('/jobs', { filter, sort })}>Show all</a>`;

export default function Now() {
  useTitle('Now');
  const { data, error } = useQuery('overview', (signal) => get('/overview', signal), { every: 3000 });
  const ended = useGet(path`/overview/ended?failures_of=${session.value.user}`, 30_000);
  // This answers at once, also while the node still reads its history for the ended jobs.
  const any = useGet('/jobs?limit=1', ({ jobs }) => !jobs.length && 30_000);
  if (!data || any.isStale) return html`<${Pending} error=${error} />`;
  if (any.data?.jobs.length === 0 && !data.running_count && !data.waiting_count) return html`<${Welcome} ...${data} />`;
  const legend = html`
    <span class="muted swatch mine">Your jobs</span>
    <span class="muted swatch">Other jobs</span>
    ${data.running.some((job) => job.gpus) && html`<span class="faint wide">· A bar shows how busy the GPUs are</span>`}
  `;
  return html`
    <${PageHead} title=${headline(data)} lead=${room(data.nodes)}><${Capacity} nodes=${data.nodes} /><//>
    <${ErrorNotice} error=${error ?? ended.error} />
    <div class="sections">
      <${Section} title="Nodes" actions=${legend}><${Topology} ...${data} /><//>
      <${Pools} />
      <div class="columns now">
        <div class="sections">
          <${Running} ...${data} />
          ${ended.data?.jobs.length > 0 && html`<${Ended} jobs=${ended.data.jobs} />`}
        </div>
        <${Section} title="Waiting" note=${count(data.waiting_count)} actions=${allJobs('state = queued')}>
          ${data.waiting.map((job) => html`<${WaitingJob} key=${job.id} job=${job} />`)}
          ${!data.waiting.length && html`<p class="hint">No job is waiting.</p>`}
        <//>
      </div>
    </div>
  `;
}

function Capacity({ nodes }) {
  const figure = (title, totalOf, freeOf, format) => {
    const [total, free] = [sum(nodes.filter(isReachable), totalOf), sum(nodes.filter(acceptsJobs), freeOf)];
    return (
      total > 0 &&
      html`
        <div>
          <p class="faint">${title}</p>
          <b>${format(free)} free</b> <span class="muted wide">of ${format(total)}</span>
          <${Bar} share=${1 - free / total} />
        </div>
      `
    );
  };
  return html`
    <div class="capacity">
      ${figure('GPUs', (node) => node.gpus.length, freeGpus, count)}
      ${figure(
        'CPUs',
        (node) => node.cpu_milli,
        (node) => node.cpu_free_milli,
        (milli) => count(milli / 1000),
      )}
      ${figure(
        'Memory',
        (node) => node.memory_bytes,
        (node) => node.memory_free_bytes,
        bytes,
      )}
    </div>
  `;
}

function Running({ running, running_count: total, nodes, now_unix_ms: now }) {
  const jobs = combineArrays(running).slice(0, RUNNING_MAX);
  const valuesOf = useSparklines(
    jobs.filter((job) => job.members.length === 1 && job.project).map((job) => job.id),
    LOSS_NAMES,
    true,
  );
  const loss = (job) => LOSS_NAMES.map((name) => valuesOf(job.id, name)).find(Boolean);
  const columns = [
    ['Job', (job) => html`<${JobLink} job=${job} note=${job.project} />`, 'grow'],
    ['User', (job) => job.user, 'wide'],
    ['Node', (job) => html`<${Place} members=${job.members} nodes=${nodes} />`, 'wide'],
    ['Loss', (job) => html`<${Sparkline} values=${loss(job)} />`, 'wide'],
    ['Progress', (job) => html`<${Progress} ...${job} />`],
    ['Running for', (job) => job.started_unix_ms && duration(now - job.started_unix_ms), 'number muted wide'],
    ['Time left', (job) => job.progress?.left_ms != null && roughly(job.progress.left_ms), 'number wide'],
  ];
  return html`
    <${Section} title="Running" note=${count(total)} actions=${allJobs('state = running')}>
      ${
        jobs.length
          ? html`<${Table} columns=${columns} rows=${jobs} keyOf=${(job) => job.id} />`
          : html`<${Command} text="fnode submit -- python3 train.py" />`
      }
    <//>
  `;
}

function Place({ members, nodes }) {
  const [job] = combineArrays(members.flatMap(partsOf));
  const used = nodes.filter((node) => job.members.some((member) => member.node === node.id));
  return html`
    ${used.length > 1 ? `${used.length} nodes` : used[0]?.name} <span class="faint">${reservation(job)}</span>
    ${job.gpu_percent != null && job.gpu_percent < IDLE_GPU_PERCENT && html`<span class="attention"> idle</span>`}
  `;
}

/**
 * @param {{what: string, bytes_done: number, bytes_total: number, bytes_per_second: number,
 *   remaining_s: ?number}} fetch
 */
function Fetching({ what, bytes_done, bytes_total, bytes_per_second, remaining_s }) {
  const pace = remaining_s ? `, ${bytes(bytes_per_second)}/s, ${duration(remaining_s * 1000)} left` : '';
  const text = `fetches ${what}: ${bytes(bytes_done)} of ${bytes(bytes_total)}${pace}`;
  return html`<span class="muted" title=${text}>fetches ${Math.floor((100 * bytes_done) / bytes_total)} %</span>`;
}

function Progress({ progress, state, members, paused, fetching }) {
  if (paused) return html`<span class="attention" title=${paused}>paused for the owner</span>`;
  if (fetching) return html`<${Fetching} ...${fetching} />`;
  if (members.length > 1) return html`<span class="muted">${members.length} jobs run</span>`;
  if (!progress) return html`<span class="faint">${state === 'preparing' ? state : 'not reported'}</span>`;
  return html`
    <span class="row progress-cell">
      <${Bar} kind="running" share=${progress.per_mille / 1000} />
      <span class="number">${Math.floor(progress.per_mille / 10)} %</span>
    </span>
  `;
}

function WaitingJob({ job }) {
  const [tone, icon] = job.fits_somewhere ? ['queued', 'queued'] : ['failed', 'warning'];
  return html`
    <div class="waiting-job">
      <div class="job-link">
        <span class="state ${tone}"><${Icon} name=${icon} /></span>
        <a class="cut" href=${jobHref(job.id)}>${jobName(job)}</a>
        <span class="faint cut">${job.user}${job.count > 1 && ` · ${plural(job.count, 'job')}`}</span>
      </div>
      <p class="muted"><${WithJobNames} text=${sentence(job.reason)} /> ${sentence(job.help)}</p>
      ${job.starts_in_ms != null && html`<p>Starts in ${roughly(job.starts_in_ms)}.</p>`}
    </div>
  `;
}

function Ended({ jobs }) {
  const failure = (job) =>
    job.state === 'failed' &&
    (job.array ? html`<${FailureOfJob} id=${job.id} />` : html`<${FailureText} text=${failureOf(job)} />`);
  const result = (job) => {
    const { array, state } = job;
    if (!array) return failure(job) || state;
    return html`${count(array.completed)} of ${plural(array.total, 'job')} completed ${failure(job)}`;
  };
  const name = (job) => html`
    <${JobLink} job=${job} note=${job.project} />
    ${job.state === 'failed' && html`<div class="narrow-line">${failure(job)}</div>`}
  `;
  const columns = [
    ['Job', name, 'grow'],
    ['User', (job) => job.user, 'wide'],
    ['Result', result, 'grow outcome muted wide'],
    ['Ended', (job) => html`<${Time} at=${job.ended_unix_ms} />`, 'number muted'],
  ];
  const note = jobs.length > ENDED_LATEST && 'and your failures of the last 7 days';
  return html`
    <${Section} title="Ended" note=${note} actions=${allJobs('', '-ended')}>
      <${Table} columns=${columns} rows=${jobs} keyOf=${(job) => job.id} />
    <//>
  `;
}

function Welcome({ nodes }) {
  const lead = `It is a cluster of ${plural(nodes.length, 'node')}. Run a job now, and add more nodes when you like.`;
  return html`
    <div class="columns welcome">
      <div class="sections">
        <${PageHead} title="${session.value.cluster} is ready" lead=${lead} />
        ${FIRST_STEPS.map(
          ([title, text, command]) => html`
            <div class="stack step">
              <h2>${title}</h2>
              <p class="muted">${text}</p>
              <${Command} text=${command} />
            </div>
          `,
        )}
      </div>
      <${Section} title="Nodes"><${Topology} nodes=${nodes} running=${[]} /><//>
    </div>
  `;
}
