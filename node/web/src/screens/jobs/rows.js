// Loads rows of the job table from the node: the pages that are in view, or all of them for a selection or an export.

import { useMemo, useRef, useState } from '../../vendor/preact.js';
import { search } from '../../core/api.js';
import { allOf, nameOf } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { param, params } from '../../core/route.js';
import { isMetric, mainMetrics, TIMES, variedParams } from './columns.js';
import { linesOf } from './lines.js';

const [PAGE, LARGE_PAGE] = [100, 1000];
/** Number of lines outside of the view that are loaded in advance. */
const AHEAD = 25;
const NOTHING = { total: 0, groups: [], grouping: [], infos: [], rows: new Map() };

/** The search that the address describes. */
export const tableQuery = (project) => ({
  project,
  archived: Boolean(param('archived')),
  experiments: !param('single'),
  filter: allOf([param('q'), ...params('filter')]),
  sort: params('sort'),
  group_by: params('group'),
});

/**
 * Describes the columns of all jobs in `scope`. `flat` has the metrics that change in none of the newest jobs, and
 * `variety` has the number of different values that each parameter has in these jobs.
 */
export async function describeJobs(scope, signal) {
  const all = await search({ ...scope, describe: true, columns: [], limit: 1 }, signal);
  const metrics = mainMetrics(all.columns ?? []);
  const varied = variedParams(all.columns ?? []);
  if (!metrics.length && varied.length < 2) return all;
  const range = (metric) => [`min:${nameOf(metric)}`, `max:${nameOf(metric)}`];
  const { rows } = await search({ ...scope, columns: [...metrics.flatMap(range), ...varied], limit: PAGE }, signal);
  const changes = ([min, max]) => rows.some((row) => row[min] < row[max]);
  const valuesOf = (name) => new Set(rows.filter((row) => name in row).map((row) => row[name]));
  const variety = Object.fromEntries(varied.map((name) => [name, valuesOf(name).size]));
  return { ...all, variety, flat: metrics.filter((metric) => !changes(range(metric))) };
}

async function loadPages(request, pages, signal) {
  const first = { describe: true, summarize: request.group_by.length ? request.columns.filter(isMetric) : [] };
  const load = (page, at) => search({ ...request, offset: page * PAGE, limit: PAGE, ...(at === 0 && first) }, signal);
  const responses = await Promise.all(pages.map(load));
  const rows = responses.flatMap(({ rows }, at) => rows.map((row, index) => [pages[at] * PAGE + index, row]));
  const [{ counts, groups, columns }] = responses;
  return {
    total: counts.total,
    isLive: counts.running > 0,
    groups,
    grouping: request.group_by,
    infos: columns,
    rows: new Map(rows),
  };
}

/**
 * Returns the lines `from` to `to` of a search, each with its `job` as soon as it is loaded. While `isHeld`, jobs that
 * were submitted after `newest` are only counted in `newCount`, so that rows do not move while the user works.
 */
export function useRows(request, { from, to, isClosed, isHeld, newest }) {
  const last = useRef(NOTHING);
  const [releasedAt, release] = useState(0);
  const horizon = useMemo(
    () =>
      isHeld && request && Math.max(newest, releasedAt, ...[...last.current.rows.values()].map((row) => row.submitted)),
    [isHeld, releasedAt, request?.filter],
  );
  const limited = (operator) => ({ ...request, filter: allOf([request.filter, `submitted ${operator} ${horizon}`]) });
  const near = linesOf({ ...last.current, isClosed }, from - AHEAD, to + AHEAD).lines.filter((line) => !line.group);
  const pages = near.length ? [...new Set(near.map((line) => Math.floor(line.row / PAGE)))] : [0];
  const {
    data = NOTHING,
    error,
    isStale,
  } = useQuery(
    request && [request, pages, horizon],
    (signal) => loadPages(horizon ? limited('<=') : request, pages, signal).then((loaded) => (last.current = loaded)),
    { every: ({ isLive }) => (isLive ? 4000 : 60_000), delay: pages[0] > 0 && 40 },
  );
  const loadNewer = (signal) => search({ ...limited('>'), sort: [], group_by: [], limit: 1 }, signal);
  const newer = useQuery(horizon && [request.filter, horizon], loadNewer, { every: 15_000 });
  const { length, lines } = linesOf({ ...data, isClosed }, from, to);
  return {
    ...data,
    error,
    isStale,
    isLoaded: data !== NOTHING,
    length,
    lines: lines.map((line) => ({ ...line, job: data.rows.get(line.row) })),
    newCount: (!newer.isStale && newer.data?.counts.total) || 0,
    showNew: () => release(newer.data.rows[0].submitted),
    loadAll: (columns) => loadAll({ ...(horizon ? limited('<=') : request), columns }),
  };
}

async function loadAll(request) {
  const jobs = new Map();
  for (let offset = 0; ; offset += LARGE_PAGE) {
    const { rows } = await search({ ...request, offset, limit: LARGE_PAGE });
    for (const row of rows) jobs.set(row.id, row);
    if (rows.length < LARGE_PAGE) return [...jobs.values()];
  }
}

/** Lets the browser save jobs as a CSV file. */
export async function exportJobs(jobs) {
  const { saveCsv } = await import('../../ui/download.js');
  const columns = [...new Set(['id', 'name', 'project', 'state'].concat(jobs.flatMap(Object.keys)))].filter(
    (column) => !['experiment', 'goals'].includes(column),
  );
  const cell = (job, column) =>
    job[column] && TIMES.includes(column) ? new Date(job[column]).toISOString() : job[column];
  const titles = columns.map((column) => (column === 'duration' ? 'duration_ms' : column));
  saveCsv('jobs.csv', [titles, ...jobs.map((job) => columns.map((column) => cell(job, column)))]);
}

/** Lets the browser save the groups of the table as a CSV file, with the metrics that it shows. */
export async function exportGroups({ groups, grouping }) {
  const { saveCsv } = await import('../../ui/download.js');
  const metrics = [...new Set(groups.flatMap((group) => Object.keys(group.summaries ?? {})))];
  const figures = metrics.flatMap((column) => ['mean', 'deviation', 'jobs'].map((figure) => [column, figure]));
  const line = ({ values, rows, summaries }) => [
    ...values,
    rows,
    ...figures.map(([column, figure]) => summaries?.[column]?.[figure]),
  ];
  saveCsv('groups.csv', [[...grouping, 'jobs', ...figures.map((words) => words.join(' '))], ...groups.map(line)]);
}
