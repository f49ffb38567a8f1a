// What only MLflow runs have: logged models with their registered versions, datasets, a parent and children.

import { html } from '../../vendor/preact.js';
import { mlflow, path, search } from '../../core/api.js';
import { count } from '../../core/format.js';
import { hasEnded, idFilter, jobOfRun, quote, runOfJob } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { ErrorNotice, Facts, JobLink, Section } from '../../ui/basics.js';

const CHILDREN_MAX = 100;
const [PARENT_TAG, JOB_TAG] = ['mlflow.parentRunId', 'fnode.job'];

const tagOf = ({ tags }, name) => tags?.find(({ key }) => key === name)?.value;
const versionText = ({ name, version, aliases }) => [`${name} v${version}`, ...aliases].join(' @');

/** Pairs of the name of a model and its registered versions. */
async function loadModels({ info, data, outputs }, signal) {
  const request = { experiment_ids: [info.experiment_id], filter: `source_run_id = '${info.run_id}'` };
  const { models = [] } = outputs ? await mlflow('POST', '/logged-models/search', request, signal) : {};
  // MLflow 2 lists its models in a tag.
  const older = JSON.parse(tagOf(data, 'mlflow.log-model.history') ?? '[]');
  const all = [...models.map((model) => model.info), ...older.map((model) => ({ name: String(model.artifact_path) }))];
  if (!all.length) return [];
  const url = path`/model-versions/search?filter=${`run_id = '${info.run_id}'`}`;
  const { model_versions: versions = [] } = await mlflow('GET', url, undefined, signal);
  return all.map(({ name, model_id: id }) => {
    const own = versions.filter((it) => (it.model_id ? it.model_id === id : it.source.endsWith(`/${name}`)));
    return [name, own.map(versionText).join(', ') || 'not registered'];
  });
}

async function loadRun({ id, tags }, signal) {
  const find = (filter) => search({ filter, columns: [], limit: CHILDREN_MAX }, signal);
  const [parent, starter] = [jobOfRun(tags[PARENT_TAG] ?? ''), tags[JOB_TAG]];
  const findOne = (job) => (job ? find(idFilter([job])) : { rows: [] });
  const [{ run }, parents, starters, children, others] = await Promise.all([
    mlflow('GET', path`/runs/get?run_id=${runOfJob(id)}`, undefined, signal),
    findOne(parent),
    findOne(starter !== parent && starter),
    find(`tag:${PARENT_TAG} = ${runOfJob(id)}`),
    find(`tag:${JOB_TAG} = ${quote(id)} and not tag:${PARENT_TAG}`),
  ]);
  const link = (job) => [html`<${JobLink} job=${job} />`, job.state];
  const dataset = (input) => [
    input.dataset.name,
    [tagOf(input, 'mlflow.data.context'), input.dataset.digest].filter(Boolean).join(', '),
  ];
  return [
    ['Parent run', parents.rows.map(link)],
    ['Logged by the job', starters.rows.map(link)],
    ['Child runs', children.rows.map(link), count(children.counts.total)],
    ['Other runs of this job', others.rows.map(link), count(others.counts.total)],
    ['Models', await loadModels(run, signal)],
    ['Datasets', run.inputs?.dataset_inputs.map(dataset) ?? []],
  ];
}

export function RunSections({ job }) {
  const every = !hasEnded(job) && 15_000;
  const { data = [], error } = useQuery(job.id, (signal) => loadRun(job, signal), { every });
  const section = ([title, facts, note]) =>
    facts.length > 0 && html`<${Section} title=${title} note=${note}><${Facts} facts=${facts} limit=${8} /><//>`;
  return html`<${ErrorNotice} error=${error} />${data.map(section)}`;
}
