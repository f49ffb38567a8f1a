// Groups of jobs with the same values in some columns: their keys, their names, and their numbers. Pure functions.

import { count, metric, parameter, value } from './format.js';
import { emptyText, nameOf } from './job.js';

/** The column by which the node groups the runs that differ only in their seeds. Its values name their settings. */
export const CONFIGURATION = 'configuration';

/** The values of a job as the search has them in its group. NaN counts as missing. */
export const valuesOf = (job, columns) =>
  columns.map((column) => (job[column]?.f === 'nan' ? null : (job[column] ?? null)));
export const keyOf = (values) => JSON.stringify(values);

/** For example `lr 0.1, model large`. With `digits`, numbers are not rounded further. */
export function groupName(columns, values, digits) {
  const text = (item) => (item === null ? 'not set' : digits ? value(item, digits) : parameter(item));
  const part = (column, at) =>
    column === CONFIGURATION ? values[at] : `${nameOf(column)} ${text(values[at]) || emptyText(column)}`;
  return columns.map(part).join(', ');
}

/** The deviation, and how many of `size` jobs have a number if some have none. */
export function spreadText({ deviation, jobs }, size) {
  const spread = Number.isFinite(deviation) && `± ${deviation < 1e-3 ? value(deviation, 2) : metric(deviation)}`;
  return [spread, jobs < size && `(${count(jobs)} of ${count(size)})`].filter(Boolean).join(' ');
}
