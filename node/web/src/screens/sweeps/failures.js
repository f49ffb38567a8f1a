// Why the trials of a sweep have failed. A trial that was repeated counts only with its last job.

import { html } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { idFilter } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { FailureCauses } from '../../ui/failures.js';

const TRIALS_MAX = 500;
/** The link to the job table names each round, so its length needs a limit. */
const ROUNDS_MAX = 20;

/** A filter for the jobs of a sweep. */
export const roundsFilter = ({ rounds }) =>
  rounds
    .slice(-ROUNDS_MAX)
    .map((id) => `id ~ ${id}`)
    .join(' or ');

export function FailedTrials({ sweep }) {
  const [url, total] = [path`/sweeps/${sweep.id}/trials?state=failed&limit=${TRIALS_MAX}`, sweep.trials.failed];
  const trials = useQuery([url, total], (signal) => get(url, signal)).data?.trials;
  if (!trials?.length) return null;
  const filter = idFilter(trials.map(({ job }) => job));
  return html`
    <${FailureCauses} total=${total} noun="trial" filter=${filter} scope=${roundsFilter(sweep)}>
      ${total > TRIALS_MAX && html`<p>These are the causes of the first ${TRIALS_MAX}.</p>`}
    <//>
  `;
}
