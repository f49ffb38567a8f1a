// The charts beside the job table. They draw its first jobs or groups. This module is loaded when they are opened.

import { html, useLayoutEffect } from '../../vendor/preact.js';
import { Board } from '../../charts/board.js';
import { stylesOf } from '../../charts/colors.js';
import { entriesOf } from '../../charts/entries.js';
import { COLORED_GROUPS, isHidden, stylesOfGroups } from '../../charts/legend.js';
import { COLORS } from '../../charts/scales.js';
import { search } from '../../core/api.js';
import { count, plural, sum } from '../../core/format.js';
import { allOf, COMPARE_MAX, idFilter, quote } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { Pending, Select } from '../../ui/basics.js';
import { mainMetrics } from './columns.js';
import { tableQuery } from './rows.js';
import { useSelection } from './selection.js';
import { lineStyles } from './table.js';

const JOBS_AT_FIRST = 50;
const COUNTS = [COLORS, JOBS_AT_FIRST, 200, COMPARE_MAX];

/** The best job of the table by its main metric, and its first jobs that have this metric. */
async function loadLeading(request, infos, signal) {
  const [goal] = mainMetrics(infos);
  if (!goal || request.group_by.length) return { best: [], first: [] };
  const sign = infos.find(({ name }) => name === goal)?.goal ?? 0;
  const measured = { ...request, filter: allOf([request.filter, quote(goal)]) };
  const [best, first] = await Promise.all([
    sign && search({ ...measured, sort: [sign > 0 ? `-${goal}` : goal], limit: 1 }, signal),
    search({ ...measured, limit: COLORS }, signal),
  ]);
  return { best: best.rows ?? [], first: first.rows };
}

/** The first `limit` jobs of the table that have started, the best one, and the `selected` ones. */
async function loadJobs(query, limit, selected, signal) {
  const started = (filter) => allOf([filter, 'started > 0']);
  const request = { ...query, filter: started(query.filter), columns: query.group_by, limit };
  const chosen = { ...request, filter: started(idFilter(selected)), archived: true, limit: COMPARE_MAX };
  const [found, more] = await Promise.all([
    search({ ...request, describe: true }, signal),
    selected.length > 0 && search(chosen, signal),
  ]);
  // The mean of a part of a group would differ from that in the table, so the last group is drawn whole or not at all.
  let end = 0;
  const whole = found.groups.filter((group) => (end += group.rows) <= limit);
  const rows = found.rows.slice(0, sum(whole, (group) => group.rows) || limit);
  const { best, first } = await loadLeading(request, found.columns, signal);
  const beyond = best.filter(({ id }) => !rows.some((row) => row.id === id));
  const jobs = [...new Map([...(more.rows ?? []), ...beyond, ...rows].map((job) => [job.id, job])).values()];
  return { ...found, best, first, jobs: jobs.slice(0, COMPARE_MAX), grouping: query.group_by };
}

/** The best job, the baseline and the selected jobs always have their colours. Without a selection, more jobs do. */
function coloredJobs({ jobs, best, first }, selected, hasSelection) {
  const visible = jobs.filter(({ id }) => !isHidden(id));
  const leading = visible.length > COLORS && first.length ? first : visible.slice(0, COLORS);
  return [...best, ...jobs.filter(({ id }) => selected.includes(id)), ...(hasSelection ? [] : leading)];
}

export default function TableCharts({ project }) {
  const [query, selection] = [tableQuery(project), useSelection(project)];
  const isGrouped = query.group_by.length > 0;
  const limit = COUNTS.find((limit) => String(limit) === param('drawn')) ?? (isGrouped ? COMPARE_MAX : JOBS_AT_FIRST);
  const selected = isGrouped ? [] : [param('baseline'), ...selection.jobs.keys()].filter(Boolean).slice(0, COMPARE_MAX);
  const { data, error } = useQuery([query, limit, selected], (signal) => loadJobs(query, limit, selected, signal), {
    every: ({ counts }) => (counts.running ? 5000 : 60_000),
  });
  const plain = entriesOf(data?.jobs ?? [], data?.grouping ?? []);
  const styleOfGroup = stylesOfGroups(plain[0]?.isGroup ? plain.map(({ key }) => key) : [], COLORED_GROUPS);
  const styleOfJob = stylesOf(data ? coloredJobs(data, selected, selection.jobs.size > 0) : []);
  const entries = plain.map((entry) => ({
    ...entry,
    style: entry.isGroup ? styleOfGroup(entry.key) : styleOfJob(entry.jobs[0]),
  }));
  const visible = entries.filter(({ key }) => !isHidden(key)).map(({ key, style }) => [key, style]);
  useLayoutEffect(() => {
    lineStyles.value = new Map(visible);
    return () => (lineStyles.value = null);
  }, [JSON.stringify(visible)]);

  if (!data) return html`<${Pending} error=${error} />`;
  if (!data.jobs.length) return html`<p class="hint">Charts appear when a job of the table has started.</p>`;
  const [drawn, total] = [data.jobs.length, data.counts.total];
  return html`
    <${Board} infos=${data.columns} jobs=${data.jobs} entries=${entries}>
      ${
        total > Math.min(limit, JOBS_AT_FIRST) &&
        html`
          <${Select}
            label="Jobs in the charts"
            options=${COUNTS.map((limit) => [limit, `Up to ${plural(limit, 'job')}`])}
            value=${limit}
            onChange=${(drawn) => setParams({ drawn })}
          />
        `
      }
      ${drawn < total && html`<span class="muted">${count(drawn)} of ${count(total)} are drawn</span>`}
    <//>
  `;
}
