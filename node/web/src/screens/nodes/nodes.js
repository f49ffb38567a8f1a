// The machines of the cluster: the list of all nodes, and one node with its jobs and hardware.

import { html } from '../../vendor/preact.js';
import { get, isAdmin, isOwner } from '../../core/api.js';
import { byName, bytes, capitalized, plural, sentence, sortedByName } from '../../core/format.js';
import { quote } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { href, useTitle } from '../../core/route.js';
import { Button, Empty, Facts, JobLink, Notice, PageHead, Pending, Section, Table, Time } from '../../ui/basics.js';
import {
  acceptsJobs,
  freeGpus,
  hardware,
  isReachable,
  nodeState,
  reservation,
  partsOf,
  problemText,
} from '../now/capacity.js';
import { Topology } from '../now/topology.js';
import { explainJoining, labelsOf, NodeMenu } from './actions.js';

const tags = (node) =>
  labelsOf(node).map(
    (label) => html`
      <span class="tag">${label}</span>
      ${' '}
    `,
  );
const state = (node) => html`<span class=${acceptsJobs(node) ? 'muted' : 'attention'}>${nodeState(node)}</span>`;

export default function Nodes({ parts: [id] }) {
  useTitle('Nodes');
  const { data, error } = useQuery('overview', (signal) => get('/overview', signal), { every: 3000 });
  if (!data) return html`<${Pending} error=${error} />`;
  if (!id) return html`<${List} ...${data} />`;
  const node = data.nodes.find((node) => node.id === id);
  if (node)
    return html`<${Node} node=${node} jobs=${data.running.flatMap(partsOf).filter((job) => job.node === id)} />`;
  return html`<${Empty} title="This node is not in the cluster"><${Button} href="#/nodes">Show all nodes<//><//>`;
}

function List({ nodes, running }) {
  const free = (title, text) => [`Free ${title}`, (node) => isReachable(node) && text(node), 'number wide'];
  const columns = [
    [
      'Node',
      (node) => html`
        <a class="breaks" href="#/nodes/${node.id}"><b>${node.name}</b></a>
        ${node.is_me && html`<span class="faint wide"> serves this page</span>`}
      `,
    ],
    ['State', state],
    ['Hardware and labels', (node) => html`${hardware(node)} ${tags(node)}`, 'grow wide'],
    ['Jobs', (node) => running.flatMap(partsOf).filter((job) => job.node === node.id).length, 'number'],
    free('GPUs', (node) => node.gpus.length > 0 && `${freeGpus(node)} of ${node.gpus.length}`),
    free('CPUs', (node) => `${node.cpu_free_milli / 1000} of ${node.cpu_milli / 1000}`),
    free('memory', (node) => bytes(node.memory_free_bytes)),
    free('disk', (node) => bytes(node.disk_free_bytes)),
    ['', (node) => isOwner() && html`<${NodeMenu} node=${node} icon="more" kind="quiet small" />`, 'number'],
  ];
  const lead = `${nodes.filter(acceptsJobs).length} of ${plural(nodes.length, 'node')} can take new jobs.`;
  return html`
    <${PageHead} title="Nodes" lead=${lead}>
      ${isAdmin() && !isOwner() && html`<span class="muted">Only the owner of a node can drain or remove nodes.</span>`}
      ${isOwner() && html`<${Button} icon="plus" kind="primary" onClick=${explainJoining}>Add a node<//>`}
    <//>
    <div class="stack">
      <${Table} columns=${columns} rows=${sortedByName(nodes)} keyOf=${(node) => node.id} />
      ${sortedByName(nodes).map((node) => node.problem && html`<${Problem} key=${node.id} node=${node} />`)}
    </div>
  `;
}

const Problem = ({ node: { name, problem } }) => html`
  <${Notice} kind="warning"><b>${name}:</b> ${problemText(problem)}. ${sentence(problem.remedy)}<//>
`;

function Node({ node, jobs }) {
  const columns = [
    ['Job', (job) => html`<${JobLink} job=${job} note=${job.project} />`, 'grow'],
    ['User', (job) => job.user, 'wide'],
    ['Reserved', reservation, 'number'],
    ['Started', (job) => html`<${Time} at=${job.started_unix_ms} />`, 'number muted wide'],
  ];
  const report = node.problem && `${node.problem.text}; ${node.problem.remedy}`;
  const otherFacts = Object.entries(node.facts).filter(([, text]) => text !== report);
  const notes = node.gpu_notes?.join('. ');
  const facts = [
    ...node.gpus.map((gpu, at) => [`GPU ${gpu.number ?? at}`, `${gpu.name}, ${bytes(gpu.memory_bytes)}`]),
    // Most machines have no GPU. The reason only matters to somebody who expects one.
    node.gpus.length
      ? ['Unavailable', notes]
      : [
          'GPUs',
          notes
            ? html`<details>
                <summary>None</summary>
                ${notes}
              </details>`
            : 'None',
        ],
    ...otherFacts.map(([name, text]) => [
      capitalized(name.replaceAll('_', ' ')).replace(/^(Cpu|Os)\b/, (word) => word.toUpperCase()),
      text,
    ]),
    ['Python', node.pythons.toSorted(byName).join(', ')],
    ['Addresses', node.addrs.map((address) => html`<div class="mono">${address}</div>`)],
  ];
  const all = html`<a class="link" href=${href('/jobs', { filter: `node = ${quote(node.name)}` })}>All its jobs</a>`;
  return html`
    <${PageHead} list="nodes" title=${node.name} badge=${tags(node)}>
      ${isOwner() && html`<${NodeMenu} node=${node} icon="open" text="Manage" />`}
    <//>
    <div class="columns">
      <div class="sections">
        <${Topology} nodes=${[node]} running=${jobs} />
        <${Section} title="Running" note=${jobs.length} actions=${all}>
          ${jobs.length > 0 && html`<${Table} columns=${columns} rows=${jobs} />`}
        <//>
      </div>
      <${Section} title="Machine"><${Facts} facts=${facts} /><//>
    </div>
  `;
}
