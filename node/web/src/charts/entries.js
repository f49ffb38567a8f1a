// What the lines of a board of charts stand for: jobs, or groups of jobs. Pure functions.

import { groupName, keyOf, valuesOf } from '../core/groups.js';
import { jobName } from '../core/job.js';
import { labelsFor } from '../core/labels.js';

const NAME_LENGTH = 48;

/** One entry for each job, or with `columns` for each group. They have the order of their first jobs. */
export function entriesOf(jobs, columns) {
  if (!columns.length) {
    const shortName = labelsFor(jobs.map(jobName), NAME_LENGTH);
    return jobs.map((job) => ({ key: job.id, label: shortName(jobName(job)), title: jobName(job), jobs: [job] }));
  }
  const groups = new Map();
  for (const job of jobs) {
    const values = valuesOf(job, columns);
    if (!groups.has(keyOf(values))) groups.set(keyOf(values), { values, jobs: [] });
    groups.get(keyOf(values)).jobs.push(job);
  }
  const names = [...groups.values()].map(({ values }) => groupName(columns, values));
  const shortName = labelsFor(names, NAME_LENGTH);
  return [...groups].map(([key, { values, jobs }], at) => {
    return { key, label: shortName(names[at]), title: groupName(columns, values, 15), jobs, isGroup: true };
  });
}
