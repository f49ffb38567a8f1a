// What several screens need to know about jobs, their columns and the filter language. Pure functions.

export const COMPARE_MAX = 500;

/** These characters would also reverse the text after a name. */
const DIRECTION_MARKS = /[\u202a-\u202e\u2066-\u2069]/g;

export const hasEnded = (job) => ['completed', 'failed', 'stopped', 'skipped'].includes(job.state);

/** A script that was started by hand has the absolute path of its Python. */
const PYTHON_DIRECTORY = /^\/(?:\S*\/)?(?=python[^\s/]*(?: |$))/;

/** The name of a job, or else its command. A job of an array also has its index. */
export function jobName(job) {
  const index = job.id.split('/')[1];
  const command = [job.command].flat().join(' ').replace(PYTHON_DIRECTORY, '');
  const name = job.name || command || job.id.slice(0, 18);
  return name.replace(DIRECTION_MARKS, '') + (index ? ` #${index}` : '');
}

/** Splits `metric:loss` into kind and name. Columns that every job has are of the kind `field`. */
export function splitColumn(column) {
  const at = column.indexOf(':');
  return at < 0 ? ['field', column] : [column.slice(0, at), column.slice(at + 1)];
}

export const kindOf = (column) => splitColumn(column)[0];
export const nameOf = (column) => splitColumn(column)[1];

/** How the empty text is shown. A tag without a value is only set. */
export const emptyText = (column) => (kindOf(column) === 'tag' ? 'set' : '""');

export const STATISTICS = ['last', 'min', 'max'];

/** Which value of a `metric:` column these rows of a search show. */
export function statisticOf(rows, column) {
  const all = new Set(rows.filter((row) => column in row).map((row) => row[`summary:${nameOf(column)}`] ?? 'last'));
  return all.size > 1 ? 'mixed' : ([...all][0] ?? 'last');
}

/** The goal that these rows declare for a `metric:` column: 1 for high values, -1 for low ones, or else 0. */
export const goalOf = (rows, column) => rows.find((row) => row.goals?.[column])?.goals[column] ?? 0;

export { byImportance } from './relevance.js';

/** Writes a name or value as one word of a filter. */
export function quote(word) {
  return /^[\w:./+-]+$/.test(word) && !/^(and|or|not)$/i.test(word) ? word : `"${word.replace(/["\\]/g, '\\$&')}"`;
}

export const idFilter = (ids) => ids.map((id) => `id = ${quote(id)}`).join(' or ');
export const allOf = (filters) =>
  filters
    .filter((filter) => filter?.trim())
    .map((filter) => `(${filter})`)
    .join(' and ');

/** The job of an MLflow run id. Other texts stay as they are. */
export function jobOfRun(run) {
  const [, ...parts] = run.match(/^(\w{8})(\w{4})(\w{4})(\w{4})(\w{12})(?:-(\d+))?$/) ?? [];
  return parts.length ? parts.slice(0, 5).join('-') + (parts[5] ? `/${parts[5]}` : '') : run;
}

export const runOfJob = (id) => id.replaceAll('-', '').replace('/', '-');

/** False for a run that an MLflow client has created. Its attempts have the epoch 0. */
export const hasProcess = (job) => !job.attempts[0]?.id.startsWith('0.');

/** The attempt that decided the result, or else the latest one. */
export const mainAttempt = (job) => job.attempts.find((attempt) => attempt.counts) ?? job.attempts.at(-1);

/** The Python packages of a job, as pairs of name and version. */
export function packagesOf(job) {
  const lines = mainAttempt(job)?.runtime_info?.packages ?? job.record?.packages;
  return Array.isArray(lines) ? lines.map((line) => String(line).split('==')) : [];
}
