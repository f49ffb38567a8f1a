// The queue: who holds which GPUs and for how long, and the waiting jobs in the order of their turn.

import { html } from '../../vendor/preact.js';
import { bytes, count, cpus, duration, plural, sentence } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { jobHref, param, setParams, useTitle } from '../../core/route.js';
import { ErrorNotice, PageHead, Pending, Section, Segments, Table } from '../../ui/basics.js';
import { WithJobNames } from '../../ui/job-names.js';
import { headline, isReachable, nodeState } from '../now/capacity.js';
import { fittingSpan, nameOf, needs, SPANS, startText, timeLeft } from './model.js';
import { GpuTimeline } from './timeline.js';

const RUNNING_MAX = 100;
const LEGEND = [
  ['held mine', 'Your jobs'],
  ['held', 'Until its timeout'],
  ['held guess', 'The end is a guess'],
  ['reserved', 'Reserved'],
  ['planned', 'Expected'],
  ['booked', 'Booked'],
];

export default function Queue() {
  useTitle('Queue');
  const { data, error } = useGet('/queue?limit=50', 3000);
  if (!data) return html`<${Pending} error=${error} />`;
  return html`
    <${PageHead} title=${headline(data)} lead=${gpuCounts(data.gpus)} />
    <${ErrorNotice} error=${error} />
    <div class="sections">
      ${data.gpus.length > 0 && html`<${Gpus} queue=${data} />`}
      <${Waiting} ...${data} />
      ${data.running.length > 0 && html`<${Running} ...${data} />`}
    </div>
  `;
}

function gpuCounts(gpus) {
  const inState = (state) => gpus.filter((gpu) => gpu.state === state).length;
  const states = ['held', 'reserved', 'booked', 'unavailable'].filter(inState).concat('free');
  const counts = states.map((state) => `${inState(state)} ${state}`).join(', ');
  return gpus.length ? `${plural(gpus.length, 'GPU')}: ${counts}.` : 'No node has a GPU.';
}

function Gpus({ queue }) {
  const span = SPANS.find(({ name }) => name === param('span')) ?? fittingSpan(queue);
  const options = SPANS.map(({ name }) => [name, name]);
  const choose = (name) => setParams({ span: name });
  const periods = html`<${Segments} label="Period" options=${options} value=${span.name} onChange=${choose} />`;
  return html`
    <${Section} title="GPUs" actions=${periods}>
      <${GpuTimeline} queue=${queue} span=${span} />
      <p class="gpu-legend row wrap muted">
        ${LEGEND.map(([kind, text]) => html`<span class="row"><i class="gpu-block ${kind}" />${text}</span>`)}
      </p>
    <//>
  `;
}

function Name({ job, note }) {
  return html`
    <span class="job-link">
      ${job.id ? html`<a class="cut" href=${jobHref(job.id)}>${nameOf(job)}</a>` : nameOf(job)}
      <span class="faint cut">${note}</span>
    </span>
  `;
}

function Waiting({ waiting, waiting_count: total, more, now_unix_ms: now }) {
  const reason = (entry) => html`<${WithJobNames} text=${sentence(entry.reason)} />`;
  const name = (entry) =>
    html`<${Name} job=${entry.job} note=${entry.count > 1 && plural(entry.count, 'job')} /><small
        class="narrow-only muted"
        >${needs(entry)}. ${reason(entry)}</small
      >`;
  const columns = [
    ['Turn', (entry) => entry.turn ?? (entry.is_ready ? 'later' : '–'), 'muted'],
    ['Job', name, 'grow queue-name'],
    ['User', (entry) => entry.job.user],
    ['Needs', needs, 'wide'],
    ['Waited', (entry) => duration(now - entry.submitted_unix_ms), 'number muted wide'],
    ['Starts', startText],
    ['Reason', reason, 'wrapped muted wide'],
  ];
  return html`
    <${Section} title="Waiting" note=${count(total)}>
      ${waiting.length > 0 && html`<${Table} columns=${columns} rows=${waiting} />`}
      ${!waiting.length && html`<p class="hint">No job is waiting.</p>`}
      ${more > 0 && html`<p class="hint">${count(more)} more wait behind these.</p>`}
    <//>
  `;
}

function holds({ gpus, are_gpus_known: isKnown, gpu_share_bytes: share, cpu_milli: milli }) {
  if (!gpus.length) return cpus(milli);
  const which = isKnown ? `GPU ${gpus.join(', ')}` : plural(gpus.length, 'GPU');
  return share == null ? which : `${bytes(share)} of ${which}`;
}

function Running({ running, running_count: total, now_unix_ms: now }) {
  const runsFor = ({ started_unix_ms: start }) => (start ? duration(now - start) : 'preparing');
  const nodes = useGet('/nodes', 5000).data?.nodes ?? [];
  const away = ({ node }) => nodes.find((it) => it.id === node.id && !isReachable(it));
  const place = (entry) =>
    away(entry) ? html`<span class="worse">${entry.node.name}: ${nodeState(away(entry))}</span>` : entry.node.name;
  const name = (entry) => html`
    <${Name} job=${entry.job} note=${entry.is_preemptible && 'preemptible'} />
    <small class="narrow-only muted">${holds(entry)} on ${place(entry)}</small>
  `;
  const columns = [
    ['Job', name, 'grow'],
    ['User', ({ job }) => job.user],
    ['Node', place, 'wide'],
    ['Holds', holds, 'wide'],
    ['Running for', runsFor, 'number muted wide'],
    ['Time left', (entry) => (away(entry) ? 'unknown' : timeLeft(entry)), 'number'],
  ];
  return html`
    <${Section} title="Running" note=${count(total)}>
      <${Table} columns=${columns} rows=${running.slice(0, RUNNING_MAX)} />
      ${running.length > RUNNING_MAX && html`<p class="hint">These are the first ${RUNNING_MAX}.</p>`}
    <//>
  `;
}
