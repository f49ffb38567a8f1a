// Waits until the web server of a job, such as TensorBoard, accepts connections, and then goes to it.

import { html, useEffect } from '../../vendor/preact.js';
import { get, path, send } from '../../core/api.js';
import { sentence } from '../../core/format.js';
import { hasEnded, jobName } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { jobHref, useTitle } from '../../core/route.js';
import { Button, Empty, ErrorNotice, Pending } from '../../ui/basics.js';
import { StateBadge } from '../../ui/icons.js';

async function load(url, signal) {
  const job = await get(url, signal);
  return { job, ...(job.state === 'running' && (await send('POST', `${url}/tool`, undefined, signal))) };
}

export default function Tool({ parts }) {
  useTitle('Starting');
  const url = path`/jobs/${parts.join('/')}`;
  const { data, error } = useQuery(url, (signal) => load(url, signal), { every: ({ job }) => !hasEnded(job) && 1000 });
  const { job, host } = data ?? {};
  useEffect(() => {
    if (host) location.replace(`http://${host}:${location.port}/`);
  }, [host]);
  if (!job) return html`<${Pending} error=${error} />`;
  const text = job.ending?.text ?? job.reason ?? 'It opens here by itself. The first start on a node installs it.';
  return html`
    <${Empty} title="${jobName(job)} ${hasEnded(job) ? 'has ended' : 'is starting'}">
      <${StateBadge} state=${job.state} />
      <p>${sentence(text)}</p>
      <${ErrorNotice} error=${error} />
      <${Button} href=${jobHref(job.id)}>Show its job<//>
    <//>
  `;
}
