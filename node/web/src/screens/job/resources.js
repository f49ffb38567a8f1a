// The use of resources by one job: what its node has measured, and the system metrics of an MLflow client.

import { html, useState } from '../../vendor/preact.js';
import { ChartControls, LineChart, useChartView, useCurves } from '../../charts/curves.js';
import { lineStyle } from '../../charts/scales.js';
import { Sparkline, useSparklines } from '../../charts/sparkline.js';
import { byName, bytes, capitalized, duration, value } from '../../core/format.js';
import { hasEnded, hasProcess, mainAttempt } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { ErrorNotice, Facts, Section } from '../../ui/basics.js';
import { requirements } from './command.js';
import { CHARTS_STEP, loadNames, MoreCharts, SYSTEM_PREFIX } from './metrics.js';
import { RankChooser, ranksOf } from './ranks.js';

const PROGRESS = 'system/progress';
const NODE_HINT = 'The node measures every few seconds. Very short jobs have no curves.';
const MLFLOW_HINT = 'MLflow measures these if the script calls start_run(log_system_metrics=True).';
const RESOURCES = {
  'system/gpu_percent': ['GPU', (percent) => `${value(percent, 3)} %`],
  'system/gpu_memory_bytes': ['GPU memory', bytes],
  'system/cpu': ['CPUs', (used) => String(Number(used.toFixed(3)))],
  'system/memory_bytes': ['Memory', bytes],
};

export function ResourceSummary({ job }) {
  const valuesOf = useSparklines([job.id], Object.keys(RESOURCES), !hasEnded(job));
  const measured = Object.entries(RESOURCES).map(([key, [title, format]]) => {
    const values = valuesOf(job.id, key);
    return [
      title,
      values?.length &&
        html`
          <span class="row resource running">
            <${Sparkline} values=${values} fromZero />
            <span class="number">${format(values.at(-1) ?? 0)}</span>
          </span>
        `,
    ];
  });
  const { cpu_ms: cpuMs, memory_max_bytes: peak } = mainAttempt(job);
  const totals = [
    ['CPU time', cpuMs && duration(cpuMs)],
    ['Peak memory', peak && bytes(peak)],
    ['Reserved', requirements(job)],
  ];
  return html`<${Section} title="Resources" note=${mainAttempt(job).ranks && 'of rank 0'}
    ><${Facts} facts=${[...measured, ...totals]}
  /><//>`;
}

/** The title of a chart, and the format of its values. */
function describe(key) {
  const words = key.slice(SYSTEM_PREFIX.length).replaceAll('_', ' ');
  return RESOURCES[key] ?? [capitalized(words.replace(/^[cg]pu/, (word) => word.toUpperCase())), value];
}

function useResourceNames(job) {
  const load = (signal) => loadNames(job.id, signal, SYSTEM_PREFIX);
  const { data = [] } = useQuery(job.id, load, { every: !hasEnded(job) && 15_000 });
  const logged = data.filter((key) => key.startsWith(SYSTEM_PREFIX) && key !== PROGRESS);
  return [...new Set([...Object.keys(RESOURCES), ...logged.sort(byName)])];
}

export function Resources({ job }) {
  const view = useChartView({ onlyTime: true });
  const [names, [limit, setLimit]] = [useResourceNames(job), useState(CHARTS_STEP)];
  const ranks = ranksOf(mainAttempt(job));
  const rank = ranks.find((it) => String(it.rank) === param('rank'))?.rank ?? 0;
  const { curves, error } = useCurves([job.id], names.slice(0, limit), { ...view, rank }, !hasEnded(job));
  function figure(curve) {
    const [label, format] = describe(curve.key);
    const unit = format === bytes ? 1024 ** Math.floor(Math.log2(Math.max(1, ...curve.ys)) / 10) : 1;
    return html`
      <figure key=${curve.key}>
        <figcaption><h3>${label}</h3></figcaption>
        <${LineChart} lines=${[{ ...curve, label, ...lineStyle(0) }]} ...${{ label, format, unit, view }} />
      </figure>
    `;
  }
  const actions = html`
    <${RankChooser} ranks=${ranks} value=${rank} onChange=${({ rank }) => setParams({ rank: rank || '' })} />
    <${ChartControls} view=${view} />
  `;
  return html`
    <${Section} title="Use of resources" note=${hasProcess(job) && `${requirements(job)} reserved`} actions=${actions}>
      <${ErrorNotice} error=${error} />
      <div class="charts">${curves.map(figure)}</div>
      <${MoreCharts} total=${names.length} ...${{ limit, setLimit }} />
      <p class="hint">${hasProcess(job) ? NODE_HINT : MLFLOW_HINT}</p>
    <//>
  `;
}
