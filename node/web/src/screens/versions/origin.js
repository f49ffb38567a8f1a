// The chain of jobs that a job builds on. The screens of a job and of a version show it.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { plural } from '../../core/format.js';
import { jobName } from '../../core/job.js';
import { useGet } from '../../core/live.js';
import { assetHref, jobHref } from '../../core/route.js';
import { Facts, Section, Time } from '../../ui/basics.js';
import { joinWords } from '../job/command.js';

/** Empty if the job has got nothing from other jobs. With `hasFirst`, the job itself is described too. */
export function Origin({ id, hasFirst }) {
  const { data } = useGet(path`/jobs/${id}/origin`);
  if (!(data?.jobs.length > 1) || data.jobs[0].id !== id) return null;
  const names = new Map(data.jobs.map((job) => [job.id, jobName(job)]));
  const note = plural(data.jobs.length - 1, 'earlier job') + (data.is_searching ? ' so far' : '');
  return html`
    <${Section} title="Origin" note=${note}>
      <ol class="origin">
        ${data.jobs.map((job, at) => html`<${Step} key=${job.id} isBrief=${!at && !hasFirst} ...${{ job, names }} />`)}
      </ol>
    <//>
  `;
}

function Step({ job, names, isBrief }) {
  const line = (source) => html`<div><${Source} ...${source} maker=${names.get(source.job)} /></div>`;
  const lines = (isSubmitted) => job.sources.filter(({ kind }) => (kind === 'submitted') === isSubmitted).map(line);
  const version = ({ kind, project, name, label, hash }) =>
    html`<div>
      <a class=${hash && 'link'} href=${hash ? assetHref({ kind, project, name }, label) : undefined}
        >${name}@${label}</a
      >
    </div>`;
  const more = job.more_sources > 0 && html`<div class="muted">Files of ${plural(job.more_sources, 'more job')}</div>`;
  const [inputs, submitted] = [lines(false), lines(true)];
  const details = [
    ['Command', job.command.length > 0 && html`<code>${joinWords(job.command)}</code>`],
    ['Code', job.commit && html`<${Commit} ...${job} />`],
    ['Data', job.read.length > 0 && job.read.map(version)],
  ];
  const facts = [
    ...(isBrief ? [] : details),
    ['Inputs', inputs.length > 0 && inputs],
    ['Sent with', submitted.length > 0 && [submitted, more]],
  ];
  const title = html`
    <a class="link cut" href=${jobHref(job.id)}><b>${jobName(job)}</b></a>
    <span class="muted">by ${job.user}, <${Time} at=${job.submitted_unix_ms} /></span>
  `;
  return html`
    <li>
      <div class="row">${isBrief ? html`<b>This job</b>` : title}</div>
      <${Facts} facts=${facts} />
    </li>
  `;
}

function Source({ job, kind, name, more_files: more, maker }) {
  const what = kind === 'checkpoint' ? 'A checkpoint' : name + (more ? ` and ${plural(more, 'more file')}` : '');
  return html`${what} <span class="muted">from</span> <a class="link" href=${jobHref(job)}>${maker ?? job}</a>`;
}

export function Commit({ id, commit, is_dirty: isDirty }) {
  const link = html`<a class="link mono" href=${jobHref(id, { tab: 'code' })}>${commit.slice(0, 7)}</a>`;
  return html`${link}${isDirty && ', with uncommitted changes'}`;
}
