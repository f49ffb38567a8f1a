// Texts and looks for pipelines and their steps. Pure functions.

import { duration } from '../../core/format.js';

/** The icon and colour of the states that jobs do not have. */
export const LOOKS = { waiting: 'pending', skipped: 'skipped', missing: 'warning', incomplete: 'warning' };
const ORDER = ['completed', 'skipped', 'failed', 'stopped', 'running', 'queued', 'waiting', 'missing'];
const TRIGGERS = {
  all_failed: 'if all fail',
  all_done: 'however they end',
  one_succeeded: 'if one succeeds',
  one_failed: 'if one fails',
  one_done: 'when one has ended',
};

export const sortedCounts = (counts) => ORDER.filter((state) => counts[state]).map((state) => [state, counts[state]]);
export const countsText = (counts) =>
  sortedCounts(counts)
    .map(([state, number]) => `${number} ${state}`)
    .join(', ');

/** The time from `start` to the end of a pipeline or a job, or until now while it runs. */
export function elapsed(start, { state, ended_unix_ms: ended }, now = Date.now()) {
  const end = state === 'running' ? now : ended;
  return start && end ? duration(end - start) : '';
}

export const stepState = ({ state, job }) => (job?.paused ? 'paused' : state);

/** The second line in the box of a step. */
export function caption(step, now) {
  const { job } = step;
  if (job?.reused_from) return 'reused';
  if (!job?.started_unix_ms || !job.node || stepState(step) === 'paused') return stepState(step);
  const start = { completed: step.is_reused ? 'kept, ' : '', running: '' }[step.state] ?? `${step.state}, `;
  return `${start}${elapsed(job.started_unix_ms, job, now)} on ${job.node.name}`;
}

/** What a step waits for, and when it runs. */
export function needsText({ needs, when, condition }) {
  return [needs.join(', '), needs.length && TRIGGERS[when], condition && `if ${condition}`].filter(Boolean).join(' · ');
}
