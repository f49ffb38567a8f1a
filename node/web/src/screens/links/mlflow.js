// Follows the links that MLflow clients print: `#/experiments/E` to a project, and `#/experiments/E/runs/R` to a job.

import { useEffect } from '../../vendor/preact.js';
import { path, request } from '../../core/api.js';
import { jobOfRun } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { go, jobHref, projectHref } from '../../core/route.js';

async function resolve([experiment, kind, run], signal) {
  if (kind === 'runs' && run) return jobHref(jobOfRun(run));
  if (experiment === '0') return projectHref('default');
  const options = { prefix: '/api/2.0/mlflow', signal };
  const response = await request('GET', path`/experiments/get?experiment_id=${experiment}`, options);
  return projectHref((await response.json()).experiment.project);
}

export default function MlflowLink({ parts }) {
  const { data, error } = useQuery(parts, (signal) => resolve(parts, signal));
  useEffect(() => {
    if (data || error) go(data ?? '#/projects', { replace: true });
  }, [data, error]);
  return null;
}
