// The selected jobs, and the bar of actions for them. Each action says how many jobs it affects.

import { html, signal, useRef } from '../../vendor/preact.js';
import { mayChange, maySubmit, search } from '../../core/api.js';
import { count } from '../../core/format.js';
import { COMPARE_MAX, hasEnded, idFilter } from '../../core/job.js';
import { useKeys } from '../../core/keys.js';
import { compareHref, go, param, params, setParams } from '../../core/route.js';
import { Button } from '../../ui/basics.js';
import { archiveJobs, openTensorBoard, rerunJobs, stopJobs, tagJobs, TENSORBOARD_MAX } from '../../ui/job-actions.js';
import { act } from '../../ui/overlays.js';
import { exportJobs } from './rows.js';
import { wholeRows } from './whole-rows.js';

/** Each selected job costs one request per action. */
const SELECTION_MAX = 10_000;
const IDS_PER_SEARCH = 1000;

/** It outlives the table, so that the selection is still there after a look at a job or a comparison. */
const current = signal({ filter: null, jobs: new Map() });

/** Another `filter` has no selection, so that no action touches a hidden job. */
export function useSelection(filter) {
  const jobs = current.value.filter === filter ? current.value.jobs : new Map();
  const lastClicked = useRef();
  function set(changed, isSelected) {
    const next = new Map(jobs);
    for (const job of changed) next[isSelected ? 'set' : 'delete'](job.id, job);
    current.value = { filter, jobs: next };
  }
  function click(rows, row, isRange) {
    const start = isRange ? (lastClicked.current ?? row) : row;
    const between = [...rows].filter(([at]) => at >= Math.min(start, row) && at <= Math.max(start, row));
    set(
      between.map(([, job]) => job),
      !jobs.has(rows.get(row).id),
    );
    lastClicked.current = row;
  }
  async function addAll({ total, loadAll }) {
    if (total > SELECTION_MAX)
      throw new Error(`You can select up to ${count(SELECTION_MAX)} jobs. Add a filter first.`);
    set(await loadAll([]), true);
  }
  return { jobs, set, click, addAll: (result) => act(() => addAll(result)), clear: () => set(jobs.values(), false) };
}

async function loadSelected(jobs, columns) {
  const rows = [];
  for (let at = 0; at < jobs.length; at += IDS_PER_SEARCH) {
    const filter = idFilter(jobs.slice(at, at + IDS_PER_SEARCH).map((job) => job.id));
    rows.push(...(await search({ filter, archived: true, experiments: true, columns, limit: IDS_PER_SEARCH })).rows);
  }
  return rows;
}

/** The possible actions as `[text, icon, jobs, function, key]`. `#` stands for the number of jobs. */
function actionsFor(jobs, clear, shown) {
  const save = async (jobs) => exportJobs(await wholeRows((columns) => loadSelected(jobs, columns), shown));
  const isPipeline = (job) => job.experiment?.is_pipeline;
  // A pipeline has the tags of its steps, and is archived with them. A sweep among them stays as it is.
  const stepsOf = (job) => job.experiment.jobs.filter((id) => !id.includes('/')).map((id) => ({ ...job, id }));
  const own = jobs.filter(mayChange).flatMap((job) => (isPipeline(job) ? stepsOf(job) : [job]));
  const usable = maySubmit() ? jobs.filter((job) => !isPipeline(job)) : [];
  const archive = (archived) => (jobs) => archiveJobs(jobs, archived).then(clear);
  const baseline = param('baseline');
  const idsOf = (jobs) => [...new Set([baseline, ...jobs.map((job) => job.id)])].filter(Boolean);
  const compare = (jobs) => go(compareHref(idsOf(jobs), { group: params('group'), baseline }));
  const actions = [
    ['Compare #', 'compare', jobs.slice(0, COMPARE_MAX), compare, 'c'],
    ['Pin as baseline', 'pin', jobs.length === 1 ? jobs : [], ([job]) => setParams({ baseline: job.id })],
    ['TensorBoard', 'chart', jobs.length <= TENSORBOARD_MAX ? usable : [], openTensorBoard],
    ['Tag #', 'tag', own, tagJobs],
    ['Export #', 'download', jobs, (jobs) => act(() => save(jobs))],
    ['Run # again', 'again', usable, rerunJobs, 'r'],
    ['Repeat # failed', 'again', usable.filter((job) => job.state === 'failed'), rerunJobs],
    ['Archive #', 'archive', own.filter((job) => hasEnded(job) && !job.archived), archive(true)],
    ['Restore #', 'archive', own.filter((job) => job.archived), archive(false)],
    ['Stop #', 'stopped', own.filter((job) => !hasEnded(job)), stopJobs, 's'],
  ];
  return actions.filter(([, , jobs]) => jobs.length);
}

export function SelectionBar({ selection, result, shown }) {
  const loaded = new Map([...result.rows.values()].map((job) => [job.id, job]));
  const selected = [...selection.jobs.values()].map((job) => loaded.get(job.id) ?? job);
  const actions = actionsFor(selected, selection.clear, shown);
  const keys = actions.flatMap(([, , jobs, run, key]) => (key ? [[key, () => run(jobs)]] : []));
  useKeys({ Escape: selection.clear, ...Object.fromEntries(keys) });
  return html`
    <div class="selection-bar" role="toolbar" aria-label="Selected jobs">
      <b>${count(selected.length)} selected</b>
      ${
        selected.length < result.total &&
        result.total <= SELECTION_MAX &&
        html`<${Button} kind="quiet" onClick=${() => selection.addAll(result)}>Select all ${count(result.total)}<//>`
      }
      <hr class="wide" />
      ${actions.map(
        ([text, icon, jobs, run]) => html`
          <${Button} key=${text} kind="quiet" icon=${icon} onClick=${() => run(jobs)}>
            ${text.replace('#', count(jobs.length))}
          <//>
        `,
      )}
      <${Button} kind="quiet" icon="close" label="Clear the selection" onClick=${selection.clear} />
    </div>
  `;
}
