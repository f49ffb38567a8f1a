// Shows a text of the node with links instead of the ids of jobs, which people do not recognise.

import { html } from '../vendor/preact.js';
import { search } from '../core/api.js';
import { idFilter, jobName } from '../core/job.js';
import { useQuery } from '../core/live.js';
import { jobHref } from '../core/route.js';

/** An id in a command that the text suggests must stay. */
const JOB_ID = /(?<!fnode [a-z -]*)([\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}(?:\/\d+)?)/;

export function WithJobNames({ text = '' }) {
  const parts = text.split(JOB_ID);
  const ids = parts.filter((_, at) => at % 2);
  const find = async (id, signal) => {
    const filter = `${idFilter([id])} or id ~ "${id}/"`;
    const [row] = (await search({ filter, archived: true, columns: [], limit: 1 }, signal)).rows;
    return row && jobName({ ...row, id });
  };
  const { data, isStale } = useQuery(ids.length && ids, (signal) => Promise.all(ids.map((id) => find(id, signal))));
  return parts.map((part, at) => {
    const name = at % 2 && !isStale && data?.[at >> 1];
    return name ? html`<a class="link" href=${jobHref(part)}>${name}</a>` : part;
  });
}
