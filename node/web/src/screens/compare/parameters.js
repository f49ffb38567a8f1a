// Charts that relate parameters to results: parallel coordinates and a scatter plot. Each mark links to its job.

import { html, useState } from '../../vendor/preact.js';
import { axisFor, shortLabel } from '../../charts/scales.js';
import { duration, value } from '../../core/format.js';
import { jobName, nameOf } from '../../core/job.js';
import { jobHref, param, setParams } from '../../core/route.js';
import { classes, Section, Select, useSize } from '../../ui/basics.js';
import { Chooser } from './chooser.js';

const [HEIGHT, TOP, BOTTOM, LEFT, RIGHT] = [280, 48, 246, 80, 36];
const BRUSH_WIDTH = 20;

const yOf = (place) => BOTTOM - place * (BOTTOM - TOP);
const labelOf = (column, item) => (column === 'duration' ? duration(item) : shortLabel(item, 11));

function Mark({ job, look, text = '', children }) {
  return html`
    <a
      href=${jobHref(job.id)}
      tabindex="-1"
      class=${classes('mark', look.isMuted && 'minor')}
      style=${{ '--color': `var(${look.color})` }}
    >
      <title>${jobName(job)}${text}</title>
      ${children}
    </a>
  `;
}

export function Parallel({ jobs, axes, columns, styleOf, brushes, setBrushes, noun = 'jobs', children }) {
  const [ref, size] = useSize();
  const width = Math.max(size.width, axes.length * 84);
  const gap = (width - LEFT - RIGHT) / (axes.length - 1);
  function pathOf(job) {
    const ys = axes.map(({ column, at }) => yOf(at(job[column])));
    const segment = (y, index) => {
      const [x, before] = [LEFT + index * gap, ys[index - 1]];
      if (Number.isNaN(y)) return '';
      return Number.isFinite(before) ? `C${x - gap / 2} ${before} ${x - gap / 2} ${y} ${x} ${y}` : `M${x} ${y}`;
    };
    return ys.map(segment).join('');
  }
  const actions = html`
    ${
      Object.values(brushes).some(Boolean) &&
      html`<button class="link" onClick=${() => setBrushes({})}>Show all ${noun}</button>`
    }
    ${children}
    <${Chooser}
      icon="columns"
      text="Axes"
      columns=${columns}
      chosen=${axes.slice(0, -1).map((axis) => axis.column)}
      onChange=${(parallel) => setParams({ parallel })}
    />
  `;
  return html`
    <${Section} title="Parameters and result" note="drag along an axis to filter" actions=${actions}>
      <div class="figure" ref=${ref}>
        <svg width=${width} height=${HEIGHT}>
          ${jobs.map(
            (job) => html`
              <${Mark} key=${job.id} job=${job} look=${styleOf(job)}>
                <path d=${pathOf(job)} stroke-dasharray=${styleOf(job).dash?.join()} />
              <//>
            `,
          )}
          ${axes.map(
            (axis, index) => html`
              <${Axis}
                key=${axis.column}
                ...${axis}
                x=${LEFT + index * gap}
                brush=${brushes[axis.column]}
                onBrush=${(range) => setBrushes({ ...brushes, [axis.column]: range })}
              />
            `,
          )}
        </svg>
      </div>
    <//>
  `;
}

function Axis({ column, at, marks, x, brush, onBrush }) {
  const [drag, setDrag] = useState(null);
  const placeOf = ({ clientY, target }) =>
    (BOTTOM - clientY + target.ownerSVGElement.getBoundingClientRect().top) / (BOTTOM - TOP);
  const range = drag ? [Math.min(...drag), Math.max(...drag)] : brush;
  function begin(event) {
    event.target.setPointerCapture(event.pointerId);
    setDrag([placeOf(event), placeOf(event)]);
  }
  function finish() {
    if (drag) onBrush(range[1] - range[0] > 0.02 ? range : null);
    setDrag(null);
  }
  const numbers = marks.filter((mark) => typeof mark === 'number');
  // Lines would run through labels beside the axis, so numbers only stand at its ends.
  function label(mark) {
    const [place, text] = [at(mark), labelOf(column, mark)];
    if (x === LEFT) return html`<text x="-8" y=${yOf(place) + 4} text-anchor="end">${text}</text>`;
    if (typeof mark === 'number' && mark !== numbers[0] && mark !== numbers.at(-1)) return null;
    return html`<text y=${yOf(place) + (place ? -8 : 17)} text-anchor="middle">${text}</text>`;
  }
  const box = ([from, to]) => ({ x: -BRUSH_WIDTH / 2, width: BRUSH_WIDTH, y: yOf(to), height: yOf(from) - yOf(to) });
  return html`
    <g transform="translate(${x})">
      <text class="title" y="20" text-anchor="middle">${shortLabel(nameOf(column))}</text>
      <line class="axis" y1=${TOP} y2=${BOTTOM} />
      ${marks.map(label)} ${range && html`<rect class="brush" ...${box(range)} />`}
      <rect
        class="handle"
        ...${box([-0.06, 1.06])}
        onPointerDown=${begin}
        onPointerUp=${finish}
        onPointerMove=${(event) => drag && setDrag([drag[0], placeOf(event)])}
      >
        <title>${column}</title>
      </rect>
    </g>
  `;
}

export function Scatter({ jobs, columns, goal, styleOf }) {
  const [ref, { width }] = useSize();
  const [x, y] = [param('x') || columns[0], param('y') || goal];
  const [across, up] = [x, y].map((column) => axisFor(jobs.map((job) => job[column])));
  const xOf = (item) => LEFT + 16 + across.at(item) * (width - LEFT - RIGHT - 16);
  const options = columns.map((column) => [column, nameOf(column)]);
  const actions = html`
    <${Select} label="Vertical value" options=${options} value=${y} onChange=${(y) => setParams({ y })} />
    <span class="muted">by</span>
    <${Select} label="Horizontal value" options=${options} value=${x} onChange=${(x) => setParams({ x })} />
  `;
  return html`
    <${Section} title="Scatter plot" actions=${actions}>
      <div class="figure" ref=${ref}>
        <svg width=${width} height=${HEIGHT}>
          ${up.marks.map(
            (mark) => html`
              <g transform="translate(0 ${yOf(up.at(mark))})">
                <line x1=${LEFT} x2=${width} />
                <text x=${LEFT - 6} y="4" text-anchor="end">${labelOf(y, mark)}</text>
              </g>
            `,
          )}
          ${across.marks.map(
            (mark) => html`<text x=${xOf(mark)} y=${BOTTOM + 24} text-anchor="middle">${labelOf(x, mark)}</text>`,
          )}
          ${jobs
            .filter((job) => Number.isFinite(across.at(job[x]) + up.at(job[y])))
            .map(
              (job) => html`
                <${Mark} key=${job.id} job=${job} look=${styleOf(job)} text=": ${value(job[y])} at ${value(job[x])}">
                  <circle cx=${xOf(job[x])} cy=${yOf(up.at(job[y]))} r=${styleOf(job).isMuted ? 4 : 6} />
                <//>
              `,
            )}
        </svg>
      </div>
    <//>
  `;
}
