// The picture of the nodes. A block is a reservation, and its width is its share of the GPUs, or else of the CPUs.

import { html } from '../../vendor/preact.js';
import { session } from '../../core/api.js';
import { byName, bytes, cpus, plural, sentence } from '../../core/format.js';
import { jobName } from '../../core/job.js';
import { jobHref } from '../../core/route.js';
import { Bar, classes } from '../../ui/basics.js';
import {
  acceptsJobs,
  combineArrays,
  freeGpus,
  hardware,
  isReachable,
  nodeState,
  partsOf,
  reservation,
  problemText,
} from './capacity.js';

export function Topology({ nodes, running }) {
  const sorted = nodes.toSorted((one, other) => other.gpus.length - one.gpus.length || byName(one.name, other.name));
  const jobs = Map.groupBy(running.flatMap(partsOf), (job) => job.node);
  return html`
    <div class="topology">
      ${sorted.map((node) => html`<${Node} key=${node.id} node=${node} jobs=${jobs.get(node.id) ?? []} />`)}
    </div>
  `;
}

function Node({ node, jobs }) {
  const style = { '--size': Math.min(8, node.gpus.length || Math.ceil(node.cpu_milli / 16_000) || 1) };
  const affected = jobs.length ? `It had ${plural(jobs.length, 'job')}.` : 'No job runs there.';
  return html`
    <article class=${classes('node', !isReachable(node) && 'absent')} style=${style} aria-label=${node.name}>
      <header class="row">
        <a href="#/nodes/${node.id}"><b>${node.name}</b></a>
        <span class="faint cut">${hardware(node)}</span>
        ${!acceptsJobs(node) && html`<span class="attention push">${nodeState(node)}</span>`}
      </header>
      ${node.problem && html`<p>${sentence(problemText(node.problem))}</p>`}
      ${node.problem && html`<p class="muted">${sentence(node.problem.remedy)}</p>`}
      ${isReachable(node) ? html`<${Load} node=${node} jobs=${jobs} />` : html`<p class="faint">${affected}</p>`}
    </article>
  `;
}

function Load({ node, jobs }) {
  const hasGpus = node.gpus.length > 0;
  const shown = jobs.filter((job) => !hasGpus || job.gpus);
  const free = hasGpus ? freeGpus(node) : node.cpu_free_milli / 1000;
  const reserved = node.gpus.filter((gpu) => gpu.is_reserved).length;
  const others = jobs.length > shown.length && `, ${plural(jobs.length - shown.length, 'job')} without a GPU`;
  return html`
    <div class="blocks">
      ${combineArrays(shown).map((job) => html`<${Block} key=${job.id} job=${job} />`)}
      ${reserved > 0 && html`<${Reserved} gpus=${reserved} />`}
      ${free > 0 && html`<div class="block free" style=${{ flexGrow: free * 1000 }}>${free} free</div>`}
    </div>
    <footer>
      <div>
        ${cpus(node.cpu_free_milli)} free${others}
        <${Bar} share=${1 - node.cpu_free_milli / node.cpu_milli} />
      </div>
      <div>
        ${bytes(node.memory_free_bytes)} free
        <${Bar} share=${1 - node.memory_free_bytes / node.memory_bytes} />
      </div>
    </footer>
  `;
}

const Reserved = ({ gpus }) => html`
  <a class="block free attention" href="#/queue" style=${{ flexGrow: gpus * 1000 }}>${gpus} reserved</a>
`;

function Block({ job }) {
  const part = job.members.length > 1 ? `${job.members.length} jobs` : job.rank >= 0 && `rank ${job.rank}`;
  return html`
    <a
      class=${classes('block', job.user === session.value.user && 'mine')}
      href=${jobHref(job.id)}
      style=${{ flexGrow: job.gpus * 1000 || job.cpu_milli }}
      title="${jobName(job)}, ${reservation(job)}"
    >
      <div>
        <b class="cut">${jobName(job)}</b>
        <span class="muted cut">${job.paused && 'paused · '}${job.user}${part && ` · ${part}`}</span>
        ${job.gpu_percent != null && html`<${Bar} share=${job.gpu_percent / 100} />`}
      </div>
    </a>
  `;
}
