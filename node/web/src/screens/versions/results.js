// The most important metrics of the jobs that made versions or revisions, and of the runs of pipelines and schedules.

import { html } from '../../vendor/preact.js';
import { get, path, search } from '../../core/api.js';
import { metric } from '../../core/format.js';
import { byImportance, goalOf, idFilter, jobName, kindOf, nameOf, statisticOf } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { jobHref } from '../../core/route.js';

/** Ids in one filter, whose length the node limits. */
const IDS_AT_ONCE = 50;

async function loadRows(ids, signal) {
  const pages = [];
  for (let at = 0; at < ids.length; at += IDS_AT_ONCE)
    pages.push(
      await search({ filter: idFilter(ids.slice(at, at + IDS_AT_ONCE)), archived: true, experiments: true }, signal),
    );
  return pages.flatMap((page) => page.rows);
}

/** The id of the pipeline of each job that was looked up, or `null`. It never changes. */
const pipelineIds = new Map();

/** Gives each step the metrics of its pipeline, because a later step often evaluates the model. Its own stay. */
async function withPipelines(jobs, signal) {
  // One request at a time leaves connections for the rest of the screen.
  for (const { id } of jobs.filter((job) => !job.experiment && !pipelineIds.has(job.id))) {
    const { experiment } = await get(path`/jobs/${id}`, signal);
    pipelineIds.set(id, experiment?.is_pipeline ? experiment.origin : null);
  }
  const pipelines = await loadRows([...new Set(jobs.map((job) => pipelineIds.get(job.id)))].filter(Boolean), signal);
  return jobs.map((job) => {
    const pipeline = pipelines.find(({ id }) => id === pipelineIds.get(job.id)) ?? {};
    const isAdded = ([name]) => ['metric', 'summary'].includes(kindOf(name)) && !(`metric:${nameOf(name)}` in job);
    return { ...job, pipeline: pipeline.id, ...Object.fromEntries(Object.entries(pipeline).filter(isAdded)) };
  });
}

/**
 * Returns columns for a table whose `rows` have a `job`: one for the job, and up to `most` for its metrics. With
 * `hasSteps`, a job may be a step of a pipeline. `compared` has the ids for a comparison that shows these metrics.
 */
export function useJobColumns(rows, most, { hasSteps = false } = {}) {
  const ids = [...new Set(rows.map((row) => row.job))].filter(Boolean);
  async function load(signal) {
    const found = await loadRows(ids, signal);
    return hasSteps ? withPipelines(found, signal) : found;
  }
  const { data: jobs = [] } = useQuery(ids.length && ids, load, { every: 60_000 });
  if (!ids.length) return { job: [], metrics: [], compared: [] };
  const jobOf = (row) => jobs.find((job) => job.id === row.job);
  const link = (job) => job && html`<a class="link" href=${jobHref(job.id)} title=${jobName(job)}>${jobName(job)}</a>`;
  const names = [...new Set(jobs.flatMap(Object.keys))].filter((name) => kindOf(name) === 'metric');
  function column(name, index) {
    const score = (job) => goalOf(jobs, name) * job?.[name];
    const best = jobs.length > 1 && goalOf(jobs, name) ? Math.max(...jobs.map(score).filter(Number.isFinite)) : NaN;
    const cell = (job) => (score(job) === best ? html`<b>${metric(job[name])}</b>` : metric(job?.[name]));
    return [`${statisticOf(jobs, name)} ${nameOf(name)}`, (row) => cell(jobOf(row)), index ? 'number wide' : 'number'];
  }
  const experiments = new Set(ids.map((id) => jobOf({ job: id })?.pipeline ?? id));
  return {
    // Steps of one pipeline can only be compared as jobs.
    compared: experiments.size === ids.length ? [...experiments] : ids,
    job: [['From job', (row) => link(jobOf(row)), 'from-job wide']],
    metrics: names.sort(byImportance).slice(0, most).map(column),
  };
}
