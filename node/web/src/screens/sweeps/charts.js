// The charts of a sweep: its history, the result by each parameter, and the curves at the milestones of the scheduler.
// `rows` are in the order of drawing, so the best one is last. `axis` is that of the result.

import { html } from '../../vendor/preact.js';
import { shortLabels, ticks } from '../../charts/scales.js';
import { count, metric, value } from '../../core/format.js';
import { jobHref } from '../../core/route.js';
import { classes, Section, useSize } from '../../ui/basics.js';
import { alike, parameterAxis, records, resultAxis, signOf, STATES, thinned } from './model.js';

const [TOP, BOTTOM, RIGHT, INSET] = [18, 26, 12, 10];
const LETTER_WIDTH = 7;

/** Draws the grid and the labels. `draw` gets functions from values to pixels, and returns the content. */
function Frame({ label, height, across, up, format = shortLabels(across.marks, 10), draw }) {
  const [ref, { width }] = useSize();
  const tickText = up.ticks.some((tick) => tick && Math.abs(tick) < 0.01)
    ? (tick) => value(tick, 6)
    : alike(up.ticks, 6);
  const left = 8 + LETTER_WIDTH * Math.max(4, ...up.ticks.map((tick) => tickText(tick).length));
  const x = (item) => left + INSET + across.at(item) * (width - left - INSET - RIGHT);
  const y = (item) => TOP + (1 - up.at(item)) * (height - TOP - BOTTOM - INSET);
  let usedUntil = 0;
  function xLabel(mark) {
    const half = (format(mark).length * LETTER_WIDTH) / 2;
    const center = Math.min(x(mark), width - half);
    if (center - half < usedUntil) return null;
    usedUntil = center + half + 6;
    return html`<text x=${center} y=${height - 8} text-anchor="middle">${format(mark)}</text>`;
  }
  const gridLine = (tick) => html`
    <line x1=${left} x2=${width} y1=${y(tick)} y2=${y(tick)} />
    <text x=${left - 6} y=${y(tick) + 4} text-anchor="end">${tickText(tick)}</text>
  `;
  return html`
    <div class="figure fitted" ref=${ref}>
      <svg width=${width} height=${height} role="group" aria-label=${label}>
        ${up.ticks.map(gridLine)}
        <line class="base" x1=${left} x2=${width} y1=${height - BOTTOM} y2=${height - BOTTOM} />
        ${across.marks.map(xLabel)} ${width > 0 && draw(x, y)}
      </svg>
    </div>
  `;
}

/** A link to the job of a trial. The table has the same links for the keyboard. */
function trialMark(row, style, color, shape) {
  return html`
    <a
      key=${row.number}
      href=${jobHref(row.id)}
      tabindex="-1"
      class=${style}
      style=${color && { '--color': `var(${color})` }}
    >
      <title>Trial ${row.number}, ${row.state}: ${metric(row.value)}</title>
      ${shape}
    </a>
  `;
}

const radiusFor = (rows) => (rows.length > 250 ? 2.5 : 3.5);

export function History({ sweep, rows, axis, isKept, note }) {
  const last = Math.max(...rows.map((row) => row.number));
  // A running sweep leaves room for the trials to come.
  const end = Math.max(1, sweep.state === 'running' ? Math.min(sweep.trials.total - 1, 2 * last + 10) : last);
  const across = { at: (number) => number / end, marks: ticks(0, end, false, 8).filter(Number.isInteger) };
  const draw = (x, y) => {
    const steps = records(sweep, rows).map(
      ({ number, value }, at) => `${at ? 'H' : 'M'}${x(number)}${at ? 'V' : ' '}${y(value)}`,
    );
    const dot = (row) =>
      trialMark(
        row,
        classes(
          'dot',
          row.state,
          row.number === sweep.best?.number && 'first',
          axis.isBeyond(row.value) && 'beyond',
          !isKept(row) && 'excluded',
        ),
        null,
        html`<circle
          cx=${x(row.number)}
          cy=${y(row.value)}
          r=${row.number === sweep.best?.number ? 5 : radiusFor(rows)}
        />`,
      );
    return html`${steps.length > 0 && html`<path class="record" d="${steps.join('')}H${x(last)}" />`}${rows.map(dot)}`;
  };
  const states = STATES.filter((state) => rows.some((row) => row.state === state));
  const legend = html`
    <span class="row wrap keys">
      <span class="key record">best so far</span>
      ${states.map((state) => html`<span class="key round ${state}">${state}</span>`)}
      ${rows.some((row) => axis.isBeyond(row.value)) && html`<span class="key round beyond">off the scale</span>`}
    </span>
  `;
  const format = (number) => (number ? count(number) : 'trial 0');
  return html`
    <${Section} title="History" note=${note} actions=${legend}>
      <${Frame} label="The result of each trial" height=${264} up=${axis} ...${{ across, format, draw }} />
    <//>
  `;
}

export function Slices({ sweep, rows, parameters, axis, isKept, styleOf }) {
  function slice(parameter) {
    const { column, name, range, when } = parameter;
    const draw = (x, y) =>
      rows.map((row) =>
        trialMark(
          row,
          classes('dot', axis.isBeyond(row.value) && 'beyond', !isKept(row) && 'excluded'),
          styleOf(row).color,
          html`<circle cx=${x(row[column])} cy=${y(row.value)} r=${radiusFor(rows)} />`,
        ),
      );
    const text = [range, when && `if ${when}`].filter(Boolean).join(', ');
    const label = `${sweep.objective.metric} by ${name}`;
    return html`
      <figure key=${name}>
        <figcaption class="cut" title=${text}><b>${name}</b> <small>${text}</small></figcaption>
        <${Frame} label=${label} height=${170} across=${parameterAxis(parameter, rows)} up=${axis} draw=${draw} />
      </figure>
    `;
  }
  return html` <${Section} title="Result by parameter"><div class="slices">${parameters.map(slice)}</div><//> `;
}

export function Milestones({ sweep, rows, isKept, styleOf }) {
  const pointsOf = (row) => {
    const end = row.step > row.reports.at(-1)?.step ? [row] : [];
    return [...thinned(row.reports, 50), ...end].filter((point) => point.value !== null);
  };
  const points = rows.flatMap(pointsOf);
  const steps = [...new Set(points.map((point) => point.step))].sort((one, other) => one - other);
  const scale = ['asha', 'hyperband'].includes(sweep.scheduler) && steps[0] > 0 ? Math.log : Number;
  const at = (step) => (scale(step) - scale(steps[0])) / (scale(steps.at(-1)) - scale(steps[0]) || 1);
  const marks = steps.filter((step) => step === steps.at(-1) || sweep.rungs.some((rung) => rung.step === step));
  const up = resultAxis(
    points.map((point) => point.value),
    signOf(sweep),
  );
  const draw = (x, y) =>
    rows.map((row) => {
      const [places, look] = [pointsOf(row).map((point) => [x(point.step), y(point.value)]), styleOf(row)];
      const shape =
        places.length > 0 &&
        html`
          <path d="M${places.join('L')}" />
          <circle cx=${places.at(-1)[0]} cy=${places.at(-1)[1]} r="3" />
        `;
      return trialMark(
        row,
        classes('dot curve', !look.isMuted && 'major', !isKept(row) && 'excluded'),
        look.color,
        shape,
      );
    });
  const format = (step) => (step === marks[0] ? `step ${count(step)}` : count(step));
  return html`
    <${Section} title="Learning curves" note="a dot marks the last step of a trial">
      <${Frame} label="The result at each rung" height=${230} across=${{ at, marks }} ...${{ up, format, draw }} />
    <//>
  `;
}
