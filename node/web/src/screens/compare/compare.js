// Compares up to 500 jobs. The table shows the baseline and a few jobs at a time, the best first. The charts show all
// jobs, and colour those of the table.

import { html } from '../../vendor/preact.js';
import { stylesOf } from '../../charts/colors.js';
import { jobLabels } from '../../charts/entries.js';
import { COLORS, completeAxis } from '../../charts/scales.js';
import { search } from '../../core/api.js';
import { delta, metric, plural } from '../../core/format.js';
import {
  byImportance,
  COMPARE_MAX,
  goalOf,
  idFilter,
  kindOf,
  nameOf,
  statisticOf,
  STATISTICS,
} from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { direction, paramKind } from '../../core/relevance.js';
import { param, params, setParams, useTitle } from '../../core/route.js';
import { Button, Empty, ErrorNotice, Notice, PageHead, Pending, Select } from '../../ui/basics.js';
import { Finder } from '../../ui/finder.js';
import { copyLink, openDialog } from '../../ui/overlays.js';
import { ImagesAndCode } from '../changes/changes.js';
import { SavedViews } from '../jobs/view-options.js';
import { Curves, useGroups } from './curves.js';
import { Differences } from './differences.js';
import { brushed, ranked, readBrushes, writeBrushes } from './model.js';
import { Parallel, Scatter } from './parameters.js';

/** Number of jobs beside the baseline in the table. */
const PAGE = 3;
const AXES_MAX = 6;

const setBrushes = (brushes) => setParams({ brush: writeBrushes(brushes), from: '' });
const setJobs = (ids) => setParams({ jobs: ids.join() });

export default function Compare() {
  useTitle('Compare');
  const ids = [...new Set(param('jobs').split(',').filter(Boolean))].slice(0, COMPARE_MAX);
  const load = (signal) =>
    search({ filter: idFilter(ids), archived: true, experiments: true, describe: true, limit: COMPARE_MAX }, signal);
  const { data, error, isStale } = useQuery(ids.length && ids, load, {
    every: ({ counts }) => (counts.running ? 5000 : 60_000),
  });
  const rows = new Map(data?.rows.map((row) => [row.id, row]));
  const jobs = ids.map((id) => rows.get(id)).filter(Boolean);
  if (!jobs.length && (isStale || error)) return html`<${Pending} error=${error} />`;
  if (!jobs.length) {
    return html`
      <${Empty} title="There is nothing to compare">
        <p>Select jobs in the table, and press <kbd>c</kbd>.</p>
        <${Button} href="#/jobs">Select jobs<//>
      <//>
    `;
  }
  const missing = isStale ? 0 : ids.length - jobs.length;
  return html`
    <${ErrorNotice} error=${error} />
    ${missing > 0 && html`<${Notice}>${plural(missing, 'job')} of this link cannot be found.<//>`}
    <${Comparison} ids=${ids} jobs=${jobs} infos=${data.columns} />
  `;
}

/** Gives `rows` the value of the goal that the address asks for. */
function useStatistic(ids, rows, goal) {
  const statistic = kindOf(goal) === 'metric' && STATISTICS.find((name) => name === param('of'));
  const column = `${statistic}:${nameOf(goal)}`;
  const load = (signal) =>
    search({ filter: idFilter(ids), archived: true, experiments: true, columns: [column], limit: COMPARE_MAX }, signal);
  const { data } = useQuery(statistic && [ids, column], load, { every: 5000 });
  const values = new Map(data?.rows.filter((row) => column in row).map((row) => [row.id, row[column]]));
  return rows.map((row) =>
    values.has(row.id) ? { ...row, [goal]: values.get(row.id), [`summary:${nameOf(goal)}`]: statistic } : row,
  );
}

function Comparison({ ids, jobs: rows, infos }) {
  const brushes = readBrushes(params('brush'));
  const names = (kind, test) =>
    infos.filter((info) => kindOf(info.name) === kind && test(info)).map((info) => info.name);
  const metrics = names('metric', (info) => info.min !== null).sort(byImportance);
  const differing = [true, false].flatMap((isText) =>
    names('param', (info) => info.varies && isText === (info.min === null)),
  );
  const varied = differing.filter((name) => paramKind(name) !== 'Place');
  const columns = [...varied, 'duration', ...metrics];
  const goal = metrics.find((name) => nameOf(name) === param('metric')) ?? metrics[0] ?? 'duration';
  const jobs = useStatistic(ids, rows, goal);
  const usualSign = goalOf(rows, goal) || direction(goal) || (metrics.length ? 1 : -1);
  const sign = { highest: 1, lowest: -1 }[param('best')] ?? usualSign;
  const chosen = params('parallel').filter((column) => column !== goal);
  const axes = [...(chosen.length ? chosen : varied.slice(0, AXES_MAX)), goal].map((column) => ({
    column,
    ...completeAxis(jobs.map((job) => job[column])),
  }));

  const baseline = jobs.find((job) => job.id === param('baseline')) ?? jobs[0];
  const kept = ranked(brushed(jobs, axes, brushes), goal, sign);
  const others = kept.filter((job) => job !== baseline);
  const start = Number(param('from')) < others.length ? Number(param('from')) : 0;
  const shown = [baseline, ...others.slice(start, start + PAGE)];
  const colored = jobs.length <= COLORS ? jobs : [...shown, ...kept.slice(0, 1)];
  const groups = useGroups(kept, goal, sign);
  const ownStyle = stylesOf(groups.length ? [] : colored);
  const styleOf = (job) => groups.find((group) => group.jobs.includes(job))?.style ?? ownStyle(job);
  const labelOf = jobLabels(jobs);
  const drawn = [baseline, ...others].sort((one, other) => colored.includes(one) - colored.includes(other));

  const add = () => openDialog('Add a job', html`<${Finder} onJob=${(job) => setJobs([...ids, job.id])} />`);
  const onRemove = (job) => setJobs(ids.filter((id) => id !== job.id));
  return html`
    <${PageHead}
      list="jobs"
      title="Compare ${plural(jobs.length, 'job')}"
      lead=${metrics.length > 0 && verdict(kept[0], baseline, goal, labelOf)}
    >
      ${metrics.length > 0 && html`<${Goal} statistic=${statisticOf(jobs, goal)} ...${{ metrics, goal, sign }} />`}
      <${SavedViews} />
      <${Button} icon="copy" onClick=${copyLink}>Copy link<//>
      <${Button} icon="plus" disabled=${ids.length >= COMPARE_MAX} onClick=${add}>Add job<//>
    <//>
    <div class="columns even comparison">
      <${Differences} ...${{ shown, jobs, goal, sign, styleOf, labelOf, onRemove }}>
        ${others.length > PAGE && html`<${Pager} start=${start} total=${others.length} />`}
      <//>
      <div class="sections">
        ${metrics.length > 0 && html`<${Curves} ...${{ infos, goal, jobs, drawn, groups, styleOf }} />`}
        ${
          axes.length > 1 &&
          html`
            <${Parallel}
              jobs=${drawn}
              columns=${columns.filter((column) => column !== goal)}
              ...${{ axes, styleOf, brushes, setBrushes }}
            />
          `
        }
        <${Scatter} jobs=${drawn} columns=${columns} ...${{ goal, styleOf }} />
      </div>
    </div>
    <${ImagesAndCode} jobs=${[baseline, ...others]} labelOf=${labelOf} />
  `;
}

function verdict(best, baseline, goal, labelOf) {
  if (!Number.isFinite(best?.[goal])) return `None of these jobs has ${nameOf(goal)}.`;
  const gain = best[goal] - baseline[goal];
  const lead = gain ? `, ${delta(gain)} against the baseline` : '';
  return `${labelOf(best)} has the best ${nameOf(goal)}: ${metric(best[goal])}${lead}.`;
}

function Goal({ metrics, goal, sign, statistic }) {
  return html`
    <span class="muted">Best is</span>
    <${Select}
      label="Best value"
      options=${['highest', 'lowest'].map((word) => [word, word])}
      value=${sign > 0 ? 'highest' : 'lowest'}
      onChange=${(best) => setParams({ best, from: '' })}
    />
    <${Select}
      label="Value of the curve"
      options=${[...new Set([...STATISTICS, statistic])].map((word) => [word, word])}
      value=${statistic}
      onChange=${(of) => setParams({ of, from: '' })}
    />
    <${Select}
      label="Metric"
      options=${metrics.map(nameOf).map((name) => [name, name])}
      value=${nameOf(goal)}
      onChange=${(metric) => setParams({ metric, best: '', of: '', from: '', zoom: '' })}
    />
  `;
}

function Pager({ start, total }) {
  const step = (icon, label, from) => html`
    <${Button}
      kind="quiet"
      icon=${icon}
      label=${label}
      disabled=${from < 0 || from >= total}
      onClick=${() => setParams({ from }, { replace: true })}
    />
  `;
  return html`
    ${step('left', 'Better jobs', start - PAGE)}
    <span class="muted number">${start + 1}–${Math.min(total, start + PAGE)} of ${total}</span>
    ${step('right', 'Worse jobs', start + PAGE)}
  `;
}
