// Groups of jobs with the same values in some columns: their keys, their names, and their numbers. Pure functions.

import { count, metric, parameter, value } from './format.js';
import { kindOf, nameOf } from './job.js';

const GROUP_COLUMNS_MAX = 16;
/** Parameters that only tell repetitions of one experiment apart. */
const REPETITION = /seed|random_?state|(^|[^a-z])(fold|repeat|repetition|replicate)($|[^a-z])/i;

/** The values of a job as the search has them in its group. NaN counts as missing. */
export const valuesOf = (job, columns) =>
  columns.map((column) => (job[column]?.f === 'nan' ? null : (job[column] ?? null)));
export const keyOf = (values) => JSON.stringify(values);

/** For example `lr 0.1, model large`. With `digits`, numbers are not rounded further. */
export function groupName(columns, values, digits) {
  const text = (item) => (item === null ? 'not set' : digits ? value(item, digits) : parameter(item) || 'set');
  return columns.map((column, at) => `${nameOf(column)} ${text(values[at])}`).join(', ');
}

/** The parameters that differ between jobs or that only some jobs have, except for seeds. */
export function settingsOf(infos) {
  const all = infos.filter(({ name }) => kindOf(name) === 'param');
  const most = Math.max(...all.map((info) => info.jobs));
  const settings = all.filter(({ name, varies, jobs }) => (varies || jobs < most) && !REPETITION.test(name));
  return settings.map((info) => info.name).slice(0, GROUP_COLUMNS_MAX);
}

/** The deviation, and how many of `size` jobs have a number if some have none. */
export function spreadText({ deviation, jobs }, size) {
  const spread = Number.isFinite(deviation) && `± ${deviation < 1e-3 ? value(deviation, 2) : metric(deviation)}`;
  return [spread, jobs < size && `(${count(jobs)} of ${count(size)})`].filter(Boolean).join(' ');
}
