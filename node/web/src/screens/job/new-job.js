// The dialog that submits a job: with the files of a recent job, or with none.

import { html, useState } from '../../vendor/preact.js';
import { get, path, send, session } from '../../core/api.js';
import { time } from '../../core/format.js';
import { jobName } from '../../core/job.js';
import { useGet, useQuery } from '../../core/live.js';
import { go, jobHref } from '../../core/route.js';
import { ErrorNotice } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { rerun } from '../../ui/job-actions.js';
import { ask, Field } from '../../ui/overlays.js';
import { readResources, ResourceFields } from '../../ui/resource-fields.js';
import { joinWords, splitWords } from './command.js';

const RECENT_MAX = 100;
const EMPTY_JOB = { command: [], cpu_milli: 1000, memory_bytes: 0, gpus: 0 };
const FILES_HINT = 'For new files, run fnode submit in their directory.';
const KEPT_HINT = 'The new job also gets the project, packages, variables and inputs of that job.';

/** The newest job with each set of files. */
function withOwnFiles(jobs) {
  const usable = jobs.filter((job) => job.recorded?.bundle && !job.array);
  return [...Map.groupBy(usable, (job) => job.recorded.bundle).values()].map(([job]) => job);
}

function Fields({ project }) {
  const [id, setId] = useState('');
  const recent = withOwnFiles(useGet(path`/jobs?record=1&limit=${RECENT_MAX}&project=${project}`).data?.jobs ?? []);
  const { data, error, isStale } = useQuery(id, (signal) => get(path`/jobs/${id}`, signal));
  const job = (id && !isStale && data) || EMPTY_JOB;
  const option = (job) => [job.id, `Those of ${jobName(job)} (${job.project}, ${time(job.submitted_unix_ms)})`];
  const place = html`
    <div class="row">
      <${Field} label="Project" name="project" placeholder="default" value=${project} />
      <${Field} label="Image" name="image" placeholder="none" />
    </div>
  `;
  return html`
    <${Choice}
      label="Files"
      name="files"
      options=${[['', 'None'], ...recent.map(option)]}
      hint=${id ? KEPT_HINT : FILES_HINT}
      onChange=${({ target }) => setId(target.value)}
    />
    <${ErrorNotice} error=${error} />
    <div class="stack" key=${job.id}>
      <${Field} label="Command" name="command" class="mono" rows="2" required value=${joinWords(job.command)} />
      <${Field} label="Name" name="name" placeholder="optional" />
      <${Field} label="Parameters" name="params" class="mono" placeholder='{"lr": 0.01}' />
      ${!id && place}
      <${ResourceFields} job=${job} />
    </div>
  `;
}

async function submit({ files, command, name, params, project, image, ...resources }) {
  const job = { name, command: splitWords(command), ...readResources(resources) };
  if (files) return rerun({ id: files }, { ...job, params: params.trim() || '{}' });
  const place = { project: project.trim() || 'default', image: image.trim() || undefined, user: session.value.user };
  go(jobHref((await send('POST', '/jobs', { ...job, ...place, params: params.trim() })).id));
}

export function askForJob(project = '') {
  ask({ title: 'New job', fields: html`<${Fields} project=${project} />`, confirm: 'Submit', run: submit });
}
