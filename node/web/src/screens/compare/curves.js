// The curves of a comparison: one chart for each chosen metric, with one line for each job.

import { html } from '../../vendor/preact.js';
import { ChartControls, LineChart, LineKey, useChartView, useCurves, useTimeView } from '../../charts/curves.js';
import { hasEnded, jobName, nameOf } from '../../core/job.js';
import { params, setParams } from '../../core/route.js';
import { ErrorNotice, Section } from '../../ui/basics.js';
import { Chooser } from './chooser.js';
import { shapeOf } from './model.js';

/** A further choice replaces the oldest one. Each chart loads points of all jobs. */
const CHARTS_MAX = 6;

export function Curves({ metrics, goal, jobs, drawn, styleOf, labelOf }) {
  const view = useChartView();
  const wanted = [...new Set(params('curve'))].filter((column) => metrics.includes(column)).slice(-CHARTS_MAX);
  const chosen = wanted.length ? wanted : [goal];
  const onChange = (columns) => setParams({ curve: columns.slice(-CHARTS_MAX) });
  const chooser = html`<${Chooser} icon="chart" text="Metrics" columns=${metrics} ...${{ chosen, onChange }} />`;
  const actions = html`
    ${metrics.length > 1 && chooser}
    <${ChartControls} view=${view} />
  `;
  const key = (job) => html`
    <span class="row">
      <${LineKey} ...${styleOf(job)} />
      <span class="breakable" title=${jobName(job)}>${labelOf(job)}</span>
    </span>
  `;
  const figure = (name) => html`<${Figure} key=${name} ...${{ name, view, jobs, drawn, styleOf, labelOf }} />`;
  return html`
    <${Section} title="Curves" note="drag to zoom" actions=${actions}>
      <div class="charts">${chosen.map(nameOf).map(figure)}</div>
      <div class="legend row wrap muted">${drawn.filter((job) => !styleOf(job).isMuted).map(key)}</div>
    <//>
  `;
}

function Figure({ name, view, jobs, drawn, styleOf, labelOf }) {
  const [ids, isLive, timeView] = [jobs.map((job) => job.id), !jobs.every(hasEnded), useTimeView(view)];
  const asked = useCurves(ids, [name], view, isLive);
  const shape = shapeOf(asked.curves);
  const needsTime = shape === 'without steps' && !view.byTime;
  const overTime = useCurves(ids, needsTime ? [name] : [], timeView, isLive);
  const { curves, error } = needsTime ? overTime : asked;
  const byJob = new Map(curves.map((curve) => [curve.job, curve]));
  const lines = drawn
    .filter((job) => byJob.has(job.id))
    .map((job) => ({ ...byJob.get(job.id), label: labelOf(job), ...styleOf(job) }));
  return html`
    <figure>
      <figcaption class="row">
        <h3>${name}</h3>
        ${needsTime && html`<span class="faint">by time</span>`}
      </figcaption>
      <${ErrorNotice} error=${error} />
      ${
        shape === 'single values'
          ? html`<p class="hint">Each job has only one value, so there is no curve.</p>`
          : html`<${LineChart} label=${name} lines=${lines} view=${needsTime ? timeView : view} />`
      }
    </figure>
  `;
}
