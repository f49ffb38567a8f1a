// An invented lab for the screenshots. Its nodes and jobs are real, but tiny. `enlarge` rewrites the responses of the
// API, so that the nodes seem to have GPUs and the jobs seem to take hours.

import { join } from 'node:path';
import { eventually } from '../tests/support/lab.js';

const GIB = 2 ** 30;
/** A real job reserves this many thousandths of a CPU for each slot. A slot is shown as 8 CPUs, and one GPU if any. */
const SLOT = 100;
const NODES = {
  heron: [8, 'RTX A6000'],
  kestrel: [4, 'L40S'],
  osprey: [4, 'L40S'],
  wren: [2, 'RTX 4090'],
  swift: [10],
};
const USERS = ['ada', 'lin', 'sam'];
const MODELS = ['effnet-b0', 'convnext', 'ast-base', 'ast-large'];
/** Name, project, user, node, slots, epoch. */
const RUNNING = [
  ['ast-large-long', 'bird-calls', 'ada', 'heron', 4, 37],
  ['unet-tiles-512', 'cell-segment', 'lin', 'heron', 3, 50],
  ['denoise-v3', 'cell-segment', 'lin', 'osprey', 2, 9],
  ['effnet-b3', 'bird-calls', 'ada', 'osprey', 1, 23],
  ['river-gru', 'river-flow', 'sam', 'wren', 1, 42],
];
const SWEEP = {
  method: 'tpe',
  metric: { name: 'val_acc', goal: 'maximize' },
  max_trials: 80,
  max_concurrent: 4,
  parameters: {
    lr: { min: 1e-5, max: 1e-2, log: true },
    mixup: { min: 0, max: 0.8 },
    layers: [4, 6, 8, 12],
    optimizer: ['adamw', 'lion', 'sgd'],
    momentum: { min: 0.5, max: 0.99, when: 'optimizer == "sgd"' },
  },
  early_terminate: { type: 'asha', min_step: 2, reduction: 2, max_step: 27, resume: false },
};
const DESCRIPTION = `Recognise 264 species in field recordings.

## Goal
Reach **0.92** \`val_acc\` on data v7.

- [x] Baseline with EfficientNet
- [ ] Calibrate the best model

| data | clips |
| --- | --- |
| v6 | 61,200 |
| v7 | 91,400 |`;

export const startNode = (lab, name, ...flags) =>
  lab.start(name, { flags: ['--cpus', `${(NODES[name][0] * SLOT) / 1000}`, ...flags] });

/** Adds nodes and jobs to a lab that has the node `heron`. Returns the ids of jobs that are worth a picture. */
export async function populate(lab) {
  const [node] = lab.nodes;
  for (const name of Object.keys(NODES).slice(1)) await startNode(lab, name);
  const directory = lab.checkout(join(import.meta.dirname, 'example'), 'DROPOUT = 0.1', 'DROPOUT = 0.25');
  const first = await node.ended(
    (await node.json('submit', '--project', 'bird-calls', '--cpus', '0.1', directory, '--', 'true')).id,
  );
  const { bundle, checkout } = await node.job(first);
  await node.call('DELETE', `/jobs/${first}`);
  const common = { project: 'bird-calls', user: 'ada', cpu_milli: SLOT, bundle: bundle.manifest, checkout };
  const run = (name, line, more) => node.submit(name, '', { ...common, command: line.split(' '), ...more });
  const train = (name, params, more) =>
    run(name, 'python3 train.py', { params: JSON.stringify({ epochs: 60, ...params }), ...more });

  const ids = { trained: [], running: [] };
  for (const rate of [0.1, 0.2]) ids.stages = await node.ended(run('pipeline', `python3 pipeline.py ${rate}`));
  for (let at = 0; at < 20; at++) {
    const params = {
      model: MODELS[at % 4],
      lr: [3e-3, 1e-3, 3e-4, 1e-4, 3e-5][at % 5],
      batch: at === 17 ? 512 : 64 << (at % 3),
      mixup: (at % 7) / 10,
    };
    const name = `${params.model}-${['plain', 'mixup', 'warm', 'specaug', 'wide'][at >> 2]}`;
    ids.trained.push(await node.ended(train(name, params, { user: USERS[at % 3], nodes: [lab.nodes[at % 4].name] })));
  }
  ids.sweep = await runSweep(node, common);
  for (const [name, project, user, place, slots, epoch] of RUNNING) {
    const params = { model: name.split('-').slice(0, 2).join('-'), lr: 2e-4, batch: 128, mixup: 0.4, pause_at: epoch };
    ids.running.push(await train(name, params, { project, user, nodes: [place], cpu_milli: slots * SLOT }));
  }
  ids.array = await run('lr-search', 'sleep 3600', {
    project: 'river-flow',
    user: 'sam',
    nodes: ['kestrel'],
    array: '1-12',
  });
  await run('mel-features', 'sleep 3600', { nodes: ['swift'], cpu_milli: 6 * SLOT });
  await run('ast-xl-pretrain', 'true', { nodes: ['heron'], cpu_milli: 8 * SLOT });
  ids.waiting = await run('unet-tiles-1024', 'true', {
    project: 'cell-segment',
    user: 'lin',
    cpu_milli: 16 * SLOT,
    nodes: ['heron'],
  });
  await annotate(node, ids);
  await eventually(async () => (await node.job(ids.running.at(-1))).progress.per_mille);
  return { ...ids, failed: ids.trained[17] };
}

async function runSweep(node, job) {
  const { id } = await node.call('POST', '/sweeps', {
    job: { ...job, project: 'frog-calls', name: 'lr-and-augment', user: 'sam', command: ['python3', 'trial.py'] },
    definition: SWEEP,
  });
  return node.ended(id, 600_000);
}

async function annotate(node, { trained, running }) {
  const mark = (id, marks) => node.call('PATCH', `/jobs/${id}/marks`, marks);
  for (const at of [2, 6, 12, 13]) await mark(trained[at], { tags: { purpose: at % 3 ? 'paper' : 'seeds' } });
  await mark(trained[12], { note: 'Use for figure 3' });
  await mark(running[0], { note: 'Same as ast-large-warm, with more dropout.', tags: { purpose: 'paper' } });
  await node.call('PUT', '/projects/bird-calls', { description: DESCRIPTION });
  await node.call('PUT', '/projects/cell-segment', { description: 'Find cell borders in microscope tiles.' });
  await node.call('POST', '/projects/bird-calls/notes', { user: 'lin', text: 'Rates above `1e-3` are **worse**.' });
  await node.call('PATCH', '/nodes/heron/labels', { set: { rack: 'b' } });
}

function enlargeNode(node) {
  const [slots, name] = NODES[node.name];
  const free = node.cpu_free_milli / SLOT;
  const gpus = Array.from({ length: name ? slots : 0 }, (_, at) => ({
    name,
    memory_bytes: 48 * GIB,
    is_leased: at >= free,
  }));
  const memory = { memory_bytes: slots * 64 * GIB, memory_free_bytes: (slots * 16 + free * 48) * GIB };
  return { ...node, ...memory, gpus, cpu_milli: slots * 8000, cpu_free_milli: free * 8000 };
}

function enlargeJob(job) {
  const [slots, hasGpus] = [job.cpu_milli / SLOT, job.name !== 'mel-features'];
  const progress = job.progress && { ...job.progress, left_ms: (1000 - job.progress.per_mille) * 15_000 };
  const use = hasGpus && { gpus: slots, gpu_percent: job.name === 'denoise-v3' ? 2 : 70 + 6 * slots };
  return { ...job, ...use, cpu_milli: slots * 8000, progress };
}

function enlargeSweep(sweep) {
  const tookMs = 9 * 3.6e6;
  return { ...sweep, submitted_unix_ms: sweep.ended_unix_ms - tookMs, compute_ms: 3.8 * tookMs };
}

function steadyUse(level) {
  const steps = [...Array(60).keys()];
  const values = steps.map((step) => Math.round(level * (step % 17 === 9 ? 0.5 : 1 - (step % 3) / 40)));
  return { steps, seconds: steps.map((step) => step * 150), values };
}

/** A reviver for `JSON.parse`. */
export function enlarge(key, value) {
  if (/^(submitted|started|ended|made)_unix_ms$/.test(key) && value)
    return value - 7.4e6 - (key.startsWith('ended') ? 0 : (value % 997) * 6000);
  if (key === 'duration') return 3e6 + (value % 97) * 2e5;
  if (/^(saved_ms|took_ms|compute_ms|saved_seconds|seconds)$/.test(key) && typeof value === 'number')
    return value * 4000;
  if (value?.key?.startsWith('system/')) return { ...value, ...steadyUse(value.key.endsWith('cpu') ? 29 : 212 * GIB) };
  if (key === 'reason' || key === 'summary')
    return value.replace(/[\d.]+(?= CPUs| required)/g, (cpus) => cpus * 10).replace('CPUs', 'GPUs');
  if (value?.search && value.ended_unix_ms) return enlargeSweep(value);
  if (value?.presence) return enlargeNode(value);
  return value?.cpu_milli ? enlargeJob(value) : value;
}
