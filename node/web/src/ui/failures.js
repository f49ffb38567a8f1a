// Why jobs have failed: one line for lists, and the most common causes among many jobs.

import { html } from '../vendor/preact.js';
import { search } from '../core/api.js';
import { count, plural, sum } from '../core/format.js';
import { allOf, idFilter, quote } from '../core/job.js';
import { useQuery } from '../core/live.js';
import { href } from '../core/route.js';
import { Notice } from './basics.js';
import { WithJobNames } from './job-names.js';

const CAUSES_MAX = 3;

const searchFailed = (filter, more, signal) =>
  search({ filter: allOf(['state = failed', filter]), archived: true, columns: [], limit: 1, ...more }, signal);

/** The exception of a job of a list, or else how it ended. */
export const failureOf = ({ error, ending }) => (error?.exception || error?.type || ending?.text)?.split('\n')[0];

export const FailureText = ({ text }) =>
  text && html`<span class="failure" title=${text}><${WithJobNames} text=${text} /></span>`;

/** For lists that have only the id of a failed job. Of an array, it shows the last job that has failed. */
export function FailureOfJob({ id }) {
  const filter = idFilter([id]) + (id.includes('/') ? '' : ` or id ~ "${id}/"`);
  const { data, isStale } = useQuery(id, (signal) => searchFailed(filter, { sort: ['-ended'] }, signal));
  return !isStale && html`<${FailureText} text=${data?.rows[0]?.error} />`;
}

/** Groups the failed jobs that match `filter` by their cause. Each links to the jobs of `scope` that have it. */
export function FailureCauses({ total, noun, filter, scope = filter, children }) {
  const { data } = useQuery([filter, total], (signal) => searchFailed(filter, { group: 'error' }, signal));
  const causes = (data?.groups ?? []).toSorted((one, other) => other.rows - one.rows).slice(0, CAUSES_MAX);
  const rest = (data?.counts.total ?? 0) - sum(causes, ({ rows }) => rows);
  const table = (condition, more) => href('/jobs', { filter: [scope, condition], ...more });
  const cause = ({ value, rows }) => html`
    <p class="breakable">
      <a class="link" href=${table(`error = ${quote(String(value))}`)}>${plural(rows, noun)}</a>:${' '}
      <${WithJobNames} text=${String(value)} />
    </p>
  `;
  const others = html`<a class="link" href=${table('state = failed', { group: 'error' })}>${count(rest)} more</a>`;
  return html`
    <${Notice} kind="failed">
      <b>${plural(total, noun)} ${total === 1 ? 'has' : 'have'} failed.</b>
      ${causes.map(cause)} ${rest > 0 && html`<p>${others} with other causes</p>`} ${children}
    <//>
  `;
}
