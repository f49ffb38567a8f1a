// Waits until the web server of a job, such as TensorBoard, accepts connections, and then goes to it.

import { html, useEffect } from '../../vendor/preact.js';
import { get, maySubmit, path, send } from '../../core/api.js';
import { plural, sentence } from '../../core/format.js';
import { hasEnded, jobName } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { compareHref, jobHref, useTitle } from '../../core/route.js';
import { Button, Empty, ErrorNotice, Pending } from '../../ui/basics.js';
import { openTensorBoard } from '../../ui/job-actions.js';
import { StateText } from '../../ui/state.js';

async function load(url, signal) {
  const job = await get(url, signal);
  // A tool has the rights of its user. A colleague who has got its link starts another one.
  const refused = (error) =>
    error.code === 'forbidden' && shownJobs(job) ? { isForeign: true } : Promise.reject(error);
  const link = job.state === 'running' && (await send('POST', `${url}/tool`, undefined, signal).catch(refused));
  return {
    job,
    isForeign: link.isForeign,
    address: link.url ?? (link.host && `http://${link.host}:${location.port}/`),
  };
}

/** The jobs that a TensorBoard of the page shows. */
const shownJobs = ({ command }) => command[1] === 'serve_tensorboard.py' && command.slice(2);

export default function Tool({ parts }) {
  useTitle('Starting');
  const url = path`/jobs/${parts.join('/')}`;
  const { data, error } = useQuery(url, (signal) => load(url, signal), {
    every: ({ job, isForeign, address }) => !hasEnded(job) && !isForeign && !address && 1000,
  });
  const { job, isForeign, address } = data ?? {};
  useEffect(() => {
    if (address) location.replace(address);
  }, [address]);
  if (!job) return html`<${Pending} error=${error} />`;
  const jobs = (isForeign || hasEnded(job)) && shownJobs(job);
  const [state, text] = isForeign
    ? [`belongs to ${job.user}`, `It shows ${plural(jobs.length, 'job')}.`]
    : [
        hasEnded(job) ? 'has ended' : 'is starting',
        job.ending?.text ?? job.reason ?? 'It opens here by itself. The first start on a node installs it.',
      ];
  const verb = isForeign ? 'Start your own' : 'Start it again';
  const start = () => openTensorBoard(jobs.map((id) => ({ id })));
  return html`
    <${Empty} title="${jobName(job)} ${state}">
      <${StateText} isBadge state=${job.state} />
      <p>${sentence(text)}</p>
      <${ErrorNotice} error=${error} />
      <div class="row wrap">
        ${jobs && maySubmit() && html`<${Button} kind="primary" onClick=${start}>${verb}<//>`}
        ${jobs && html`<${Button} href=${compareHref(jobs)}>Compare the jobs<//>`}
        <${Button} href=${jobHref(job.id)}>Show its job<//>
      </div>
    <//>
  `;
}
