// The difference between the files that were submitted with the baseline and with one other job.

import { html, useState } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { count, plural } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { Pending, Section, Select } from '../../ui/basics.js';
import { Command } from '../../ui/overlays.js';
import { FileChange } from './file.js';
import { changedFiles } from './model.js';

const [FILES_STEP, OPEN_MAX] = [50, 5];

async function load(ids, signal) {
  const jobs = await Promise.all(ids.map((id) => get(path`/jobs/${id}`, signal)));
  if (!jobs.every((job) => job.bundle)) return { jobs };
  if (jobs[0].bundle.manifest === jobs[1].bundle.manifest) return { jobs, changes: [] };
  const { rows } = await get(path`/comparison?jobs=${ids.join()}`, signal);
  const results = new Set(rows.filter((row) => row.kind === 'earlier_result').map((row) => row.name));
  // The uncommitted changes are stored among the files, and only repeat them.
  const filesOf = async ({ id, checkout }) =>
    (await get(path`/jobs/${id}/bundle`, signal)).files.filter(
      (file) => !results.has(`file ${file.path}`) && (!checkout?.diff || file.content !== checkout.diff.content),
    );
  return { jobs, changes: changedFiles(...(await Promise.all(jobs.map(filesOf)))) };
}

export function CodeChanges({ jobs: [baseline, ...others], labelOf }) {
  const other = others.find(({ id }) => id === param('code')) ?? others[0];
  const ids = [baseline.id, other.id];
  const { data, error, isStale } = useQuery(ids, (signal) => load(ids, signal));
  const actions = html`
    <span class="muted cut">From ${labelOf(baseline)} to</span>
    <${Select}
      label="Job whose code is compared"
      options=${others.map((job) => [job.id, labelOf(job)])}
      value=${other.id}
      onChange=${(code) => setParams({ code })}
    />
  `;
  const isReady = data && !isStale && !error;
  const total = isReady && data.changes?.length;
  return html`
    <${Section}
      title="Code"
      note=${total > 0 && `${plural(total, 'file')} ${total > 1 ? 'differ' : 'differs'}`}
      actions=${actions}
    >
      ${isReady ? html`<${Changes} key=${String(ids)} ids=${ids} ...${data} />` : html`<${Pending} error=${error} />`}
    <//>
  `;
}

function Changes({ ids, jobs, changes }) {
  const [limit, setLimit] = useState(FILES_STEP);
  if (!changes) {
    const commits = new Set(jobs.map((job) => job.checkout?.commit.slice(0, 12)));
    const which = jobs.some((job) => job.bundle) ? 'One of these jobs has' : 'These jobs have';
    return html`
      <p class="hint">${which} no submitted files that you can read.</p>
      ${commits.size > 1 && !commits.has(undefined) && html`<${Command} text="git diff ${[...commits].join(' ')}" />`}
    `;
  }
  if (!changes.length) return html`<p class="hint">Both jobs have the same code.</p>`;
  const opened = changes.toSorted((one, other) => (other.kind === 'changed') - (one.kind === 'changed'));
  const file = (change, at) =>
    html`<${FileChange} key=${change.name} ids=${ids} isOpenAtFirst=${at < OPEN_MAX} ...${change} />`;
  const more = html`Show more (${count(changes.length - limit)} left)`;
  return html`
    ${opened.slice(0, limit).map(file)}
    ${changes.length > limit && html`<button class="link hint" onClick=${() => setLimit(2 * limit)}>${more}</button>`}
  `;
}
