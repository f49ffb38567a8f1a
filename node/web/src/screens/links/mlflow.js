// Follows the links that MLflow clients print: `#/experiments/E` to a project, and `#/experiments/E/runs/R` to a job.

import { useEffect } from '../../vendor/preact.js';
import { mlflow, path } from '../../core/api.js';
import { jobOfRun } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { go, jobHref, projectHref } from '../../core/route.js';

async function resolve([experiment, kind, run], signal) {
  if (kind === 'runs' && run) return jobHref(jobOfRun(run));
  if (experiment === '0') return projectHref('default');
  const response = await mlflow('GET', path`/experiments/get?experiment_id=${experiment}`, undefined, signal);
  return projectHref(response.experiment.project);
}

export default function MlflowLink({ parts }) {
  const { data, error } = useQuery(parts, (signal) => resolve(parts, signal));
  useEffect(() => {
    if (data || error) go(data ?? '#/projects', { replace: true });
  }, [data, error]);
  return null;
}
