// The charts of the metrics that one job has logged.

import { html, useState } from '../../vendor/preact.js';
import { colorOf } from '../../charts/colors.js';
import { ChartControls, LineChart, LineKey, useChartView, useCurves, useTimeView } from '../../charts/curves.js';
import { mostTellingFirst } from '../../charts/layout.js';
import { NoMetrics } from '../../charts/no-metrics.js';
import { DASHES } from '../../charts/scales.js';
import { get, path } from '../../core/api.js';
import { count, plural, sortedByName, value } from '../../core/format.js';
import { byImportance, hasEnded } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { ErrorNotice, Facts, SearchInput, Section } from '../../ui/basics.js';
import { textMetrics } from './sample-series.js';
import { Statistics } from './statistics.js';

const CHARTS_AT_FIRST = 4;
/** Number of charts that are loaded together, and that one click adds. */
export const CHARTS_STEP = 48;
/** These metrics are shown with the resources. */
export const SYSTEM_PREFIX = 'system/';
/** Metrics that differ only by such a prefix share a chart. */
const SPLIT = /^(train(ing)?|val(id(ation)?)?|eval|test)[_/.]/;

/** MLflow logs at step 0 by default, and its evaluation logs the same value twice. */
const hasCurve = ({ count, step, min, max }) => count > 1 && min !== undefined && (step !== 0 || min !== max);

/** Loads groups of metrics. `chartOf` returns the curves and the view of a group. Without steps, it shows the time. */
function useCharts(job, groups, view, timeView) {
  const hasSteps = (keys) => keys.some((key) => job.metrics?.[key]?.step !== 0);
  const byStep = useCurves([job.id], groups.filter(hasSteps).flat(), view, !hasEnded(job));
  const byTime = useCurves([job.id], groups.filter((keys) => !hasSteps(keys)).flat(), timeView, !hasEnded(job));
  const chartOf = (keys) =>
    hasSteps(keys) ? { curves: byStep.curves, view } : { curves: byTime.curves, view: timeView, note: 'by time' };
  return { chartOf, error: byStep.error ?? byTime.error };
}

/** The names of all metrics that follow `after` in the alphabet. */
export async function loadNames(id, signal, after = '') {
  const { series, next } = await get(path`/jobs/${id}/series?after=${after}`, signal);
  return series.map(({ key }) => key).concat(next ? await loadNames(id, signal, next) : []);
}

export function Metrics({ job }) {
  const { id, metrics = {}, more_metrics: more } = job;
  const [limit, setLimit] = useState(CHARTS_AT_FIRST);
  const listed = useQuery(more && [id, more], (signal) => loadNames(id, signal)).data;
  const all = listed?.filter((key) => !key.startsWith(SYSTEM_PREFIX)) ?? Object.keys(metrics);
  const keys = sortedByName(all, String).filter((key) => key.toLowerCase().includes(param('metric').toLowerCase()));
  const isCurve = (key) => !metrics[key] || hasCurve(metrics[key]);
  const groups = [...Map.groupBy(keys.filter(isCurve), (key) => key.replace(SPLIT, ''))];
  const shown = mostTellingFirst(groups, metrics).slice(0, limit);
  const view = useChartView();
  const timeView = useTimeView(view);
  const batches = [...Map.groupBy(shown, (_, at) => Math.floor(at / CHARTS_STEP))];
  const actions = html`
    ${
      (all.length > CHARTS_AT_FIRST || param('metric')) &&
      html`
        <${SearchInput}
          label="Find a metric"
          delay=${200}
          value=${param('metric')}
          onChange=${(metric) => setParams({ metric }, { replace: true })}
        />
      `
    }
    ${all.some(isCurve) && html`<${ChartControls} view=${view} />`}
  `;
  const samples = textMetrics(job).map(({ key }) => key);
  const singles = keys
    .filter((key) => !isCurve(key) && !samples.includes(key))
    .sort(byImportance)
    .map((key) => [key, value(metrics[key].last, 6)]);
  return html`
    <${Section} title="Metrics" note=${all.length > 0 && count(all.length)} actions=${actions}>
      <div class="charts">
        ${batches.map(([at, groups]) => html`<${Figures} key=${at} ...${{ job, groups, view, timeView }} />`)}
      </div>
      <${MoreCharts} total=${groups.length} ...${{ limit, setLimit }} />
      <${Facts} facts=${singles} limit=${10} />
      ${!all.length && html`<${NoMetrics} />`}
    <//>
  `;
}

export function MoreCharts({ total, limit, setLimit }) {
  if (total <= limit) return null;
  const end = limit - (limit % CHARTS_STEP) + CHARTS_STEP;
  return html`
    <button class="link hint" onClick=${() => setLimit(end)}>
      Show ${plural(Math.min(total, end) - limit, 'more chart')}${end < total && ` of ${count(total - limit)}`}
    </button>
  `;
}

function Figures({ job, groups, view, timeView }) {
  const { chartOf, error } = useCharts(
    job,
    groups.map(([, keys]) => keys),
    view,
    timeView,
  );
  const { metrics = {} } = job;
  return html`
    <${ErrorNotice} error=${error} />
    ${groups.map(
      ([title, keys]) => html`<${Figure} key=${title} ...${{ job, title, keys, metrics, ...chartOf(keys) }} />`,
    )}
  `;
}

function Figure({ job, title, keys, curves, metrics, view, note }) {
  const lines = keys.map((key, at) => ({
    ...curves.find((curve) => curve.key === key),
    label: key,
    dash: [undefined, ...DASHES][at % (DASHES.length + 1)],
    color: colorOf(job, Math.floor(at / (DASHES.length + 1))),
  }));
  const name = keys.length > 1 ? title : keys[0];
  const hasPrefixes = keys.every((key) => SPLIT.test(key));
  const legendOf = (key) => (hasPrefixes ? key.match(SPLIT)[1] : key);
  return html`
    <figure>
      <figcaption class="row wrap">
        <h3>${name}</h3>
        ${note && html`<span class="faint">${note}</span>`}
      </figcaption>
      <${LineChart} label=${name} lines=${lines.filter((line) => line.xs)} view=${view} />
      ${lines.map(
        (line) =>
          html` <div class="row muted">
            ${keys.length > 1 && html`<${LineKey} ...${line} /><span>${legendOf(line.label)}</span>`}
            ${metrics[line.label] && html`<${Statistics} of=${metrics[line.label]} />`}
          </div>`,
      )}
    </figure>
  `;
}
