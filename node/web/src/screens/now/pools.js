// The pools, with the machines that they have asked for and why these wait.

import { html } from '../../vendor/preact.js';
import { get } from '../../core/api.js';
import { bytes, plural, sentence } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { Section, Table } from '../../ui/basics.js';

const machine = ({ cpu_milli: cpus, memory_bytes: memory, gpus }) =>
  [plural(cpus / 1000, 'CPU'), bytes(memory), gpus && plural(gpus, 'GPU')].filter(Boolean).join(', ');

const COLUMNS = [
  ['Pool', (pool) => pool.name],
  ['Provider', (pool) => [pool.engine, ...pool.options].join(' '), 'muted wide'],
  ['Machine', machine, 'muted wide'],
  ['Status', ({ status }) => html`<span title=${status}>${sentence(`it ${status}`)}</span>`, 'grow'],
  ['Machines', (pool) => `${pool.allocations.length} of ${pool.max_nodes}`, 'number'],
];

export function Pools() {
  const { data } = useQuery('pools', (signal) => get('/pools', signal), { every: 5000 });
  if (!data?.pools.length) return null;
  return html`
    <${Section} title="Pools"><${Table} columns=${COLUMNS} rows=${data.pools} keyOf=${(pool) => pool.name} /><//>
  `;
}
