// Turns the overview of the cluster into groups and sentences. Pure functions.

import { count, cpus, plural, sum, time } from '../../core/format.js';

const PRESENCE = { suspect: 'not responding', daemon_down: 'daemon is down', down: 'down', unknown: 'not seen yet' };

export const isReachable = (node) => node.presence === 'alive';
export const acceptsJobs = (node) =>
  isReachable(node) && !node.problem && node.accepting === 'yes' && !node.facts?.owner_active;
export const freeGpus = (node) =>
  node.gpus.filter((gpu) => !gpu.is_leased && !gpu.is_reserved && !gpu.is_unavailable).length;
export const reservation = (job) => (job.gpus ? plural(job.gpus, 'GPU') : cpus(job.cpu_milli));

export function nodeState(node) {
  if (!isReachable(node)) return PRESENCE[node.presence];
  if (node.problem) return 'has a problem';
  if (node.accepting === 'yes' && node.facts?.owner_active) return 'paused for its owner';
  if (acceptsJobs(node) && node.temporary) return 'ready, temporary';
  return acceptsJobs(node) ? 'ready' : node.accepting;
}

/** What is wrong with a node, and since when it is away. */
export const problemText = ({ text, since_unix_ms: since }) => (since ? `${text} (away since ${time(since)})` : text);

export function hardware(node) {
  const models = Map.groupBy(node.gpus, (gpu) => gpu.name.replace(/^NVIDIA (GeForce )?/, ''));
  return [...models].map(([name, gpus]) => `${gpus.length} × ${name}`).join(', ') || cpus(node.cpu_milli);
}

export function headline({ running_count: running, waiting_count: waiting }) {
  const verb = (number) => (number === 1 ? 'is' : 'are');
  const start = running ? `${plural(running, 'job')} ${verb(running)} running` : 'No job is running';
  return waiting ? `${start}, ${count(waiting)} ${verb(waiting)} waiting` : start;
}

/** Says how large a job can be and still find room on one node. */
export function room(nodes) {
  const open = nodes.filter(acceptsJobs);
  const gpus = Math.max(0, ...open.filter((node) => node.cpu_free_milli).map(freeGpus));
  const milli = Math.max(0, ...open.map((node) => node.cpu_free_milli));
  if (!open.length) return 'No node accepts new jobs.';
  if (!milli) return 'All CPUs are reserved. A new job has to wait.';
  return `There is room for a job with ${gpus ? `${plural(gpus, 'GPU')}, or for one with ` : ''}${cpus(milli)}.`;
}

/**
 * One entry for each node of a running job.
 * @type {(job: {node: string, ranks?: {node: string, rank: number}[]}) => object[]}
 */
export const partsOf = ({ ranks, ...job }) => (ranks ? [{ rank: 0 }, ...ranks] : [{}]).map((it) => ({ ...job, ...it }));

/** Combines the running jobs of each array into one entry. Every entry has its `members`. */
export function combineArrays(jobs) {
  return [...Map.groupBy(jobs, (job) => job.id.split('/')[0])].map(([id, members]) => {
    if (members.length === 1) return { ...members[0], members };
    const measured = members.filter((job) => job.gpu_percent != null);
    return {
      ...members[0],
      id,
      members,
      gpus: sum(members, (job) => job.gpus),
      cpu_milli: sum(members, (job) => job.cpu_milli),
      gpu_percent: measured.length ? sum(measured, (job) => job.gpu_percent) / measured.length : null,
      progress: null,
    };
  });
}
