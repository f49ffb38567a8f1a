// What a user can do with one job or with many. The table, the job screen and the comparison share these actions.

import { html } from '../vendor/preact.js';
import { maySubmit, path, send } from '../core/api.js';
import { plural, sum } from '../core/format.js';
import { jobName } from '../core/job.js';
import { go, jobHref } from '../core/route.js';
import { Button } from './basics.js';
import { act, ask, Field } from './overlays.js';

export const TENSORBOARD_MAX = 100;
const REQUESTS_AT_ONCE = 3;

const describe = (jobs) => (jobs.length === 1 ? jobName(jobs[0]) : plural(jobs.length, 'job'));
const arrayNote = (jobs) => (jobs.some((job) => job.waiting || job.array) ? ' This applies to the whole array.' : '');

export const mark = (job, marks) => send('PATCH', path`/jobs/${job.id}/marks`, marks);

/** Returns a function that runs `action` for all jobs. A second call only repeats those that have failed. */
function batch(jobs, action) {
  const left = new Set(jobs);
  return async (values) => {
    const [queue, errors] = [[...left].values(), []];
    const work = async () => {
      for (const job of queue)
        await action(job, values).then(
          () => left.delete(job),
          (error) => errors.push(error),
        );
    };
    await Promise.all(Array.from({ length: REQUESTS_AT_ONCE }, work));
    const share = jobs.length > 1 ? `This failed for ${left.size} of ${jobs.length} jobs. ` : '';
    if (errors.length) throw new Error(share + errors[0].message);
  };
}

export function stopJobs(jobs) {
  const ignoreEnded = (error) => error.code === 'conflict' || Promise.reject(error);
  const unfinished = ({ array, waiting }) => (array ? array.queued + array.preparing + array.running : (waiting ?? 1));
  ask({
    title: `Stop ${describe(jobs)}?`,
    text: `Logs, metrics and files stay.${arrayNote(jobs)}`,
    confirm: `Stop ${plural(sum(jobs, unfinished), 'job')}`,
    isDangerous: true,
    run: batch(jobs, (job) => send('POST', path`/jobs/${job.id}/stop`).catch(ignoreEnded)),
    done: `Stopping ${describe(jobs)}`,
  });
}

export function archiveJobs(jobs, archived) {
  const set = (archived) => batch(jobs, (job) => mark(job, { archived }));
  return act(set(archived), `${archived ? 'Archived' : 'Restored'} ${describe(jobs)}`, set(!archived));
}

export function tagJobs(jobs) {
  ask({
    title: `Tag ${describe(jobs)}`,
    fields: html`
      <${Field} label="Key" name="key" required />
      <${Field} label="Value" name="value" hint="Optional." />
    `,
    confirm: 'Add the tag',
    run: batch(jobs, (job, { key, value }) => mark(job, { tags: { [key.trim()]: value } })),
    done: `Tagged ${describe(jobs)}`,
  });
}

/** Submits a job again, and opens the new one. */
export async function rerun(job, changes = {}) {
  go(jobHref((await send('POST', path`/jobs/${job.id}/rerun`, changes)).id));
}

export function NewJobButton({ project }) {
  const open = () => act(async () => (await import('../screens/job/new-job.js')).askForJob(project));
  return maySubmit() && html`<${Button} icon="plus" onClick=${open}>New job<//>`;
}

export function rerunJobs(jobs) {
  ask({
    title: `Run ${describe(jobs)} again?`,
    text: `New jobs get the same files, parameters and requirements.${arrayNote(jobs)}`,
    confirm: 'Run again',
    run: batch(jobs, (job) => send('POST', path`/jobs/${job.id}/rerun`, {})),
    done: `Submitted ${describe(jobs)} again`,
  });
}

export function openTensorBoard(jobs) {
  return act(async () => {
    const { id } = await send('POST', '/tensorboards', { jobs: jobs.map((job) => job.id) });
    go(`#/tool/${id}`);
  });
}
