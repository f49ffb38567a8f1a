// A chart whose horizontal axis is the time of day. It has few points, so it is drawn as SVG, without the library.

import { html, signal } from '../vendor/preact.js';
import { time, value } from '../core/format.js';
import { useSize } from '../ui/basics.js';
import { nearest } from './series.js';
import { runs, timeTicks, valueAxis } from './time-axis.js';

const [TOP, BOTTOM, RIGHT, CHARACTER] = [10, 24, 4, 8];
const TICK_SPACE = 64;
const MARK_SPACE = 70;
/** The time under the pointer, and the chart that has the pointer. All charts show this cursor. */
const cursor = signal(null);

export function Key({ color, children }) {
  return html`<span class="color-key" style=${{ '--color': `var(${color})` }}>${children}</span>`;
}

/**
 * Each line has `label`, `color`, times `xs` in milliseconds, and values `ys`, where `null` is a gap. It may have
 * `isFilled` or `isDashed`. `marks` are pairs of time and text.
 */
export function Timeline({ label, lines, range: [from, to], marks = [], fromZero, format = value }) {
  const [ref, { width, height }] = useSize();
  const levels = valueAxis(
    lines.flatMap((line) => line.ys),
    fromZero,
  );
  const [low, high, floor] = [levels[0], levels.at(-1), height - BOTTOM];
  const left = 8 + CHARACTER * Math.max(3, ...levels.map((level) => format(level).length));
  const span = width - left - RIGHT;
  const x = (at) => Math.round(10 * (left + (span * (at - from)) / (to - from))) / 10;
  const y = (level) => Math.round(10 * (floor - ((floor - TOP) * (level - low)) / (high - low))) / 10;
  function point(event) {
    const share = (event.clientX - ref.current.getBoundingClientRect().left - left) / span;
    cursor.value = share >= 0 && share <= 1 ? { at: from + share * (to - from), chart: ref } : null;
  }
  const grid = (level) => html`
    <path class="grid" d="M${left} ${Math.round(y(level)) + 0.5}H${width}" />
    <text x=${left - 8} y=${y(level) + 4} text-anchor="end">${format(level)}</text>
  `;
  const tick = ([at, text]) =>
    x(at) < width - 18 && html`<text x=${x(at)} y=${height - 6} text-anchor="middle">${text}</text>`;
  const visible = marks.filter(([at]) => at > from && at < to).sort(([one], [other]) => one - other);
  const mark = ([at, text], index) => html`
    <path class="mark" d="M${x(at)} ${TOP}V${floor}" />
    ${
      x(at) - (index ? x(visible[index - 1][0]) : left) > MARK_SPACE &&
      html`<text class="halo" x=${x(at) - 5} y=${TOP + 13} text-anchor="end">${text}</text>`
    }
  `;
  return html`
    <div class="chart timeline" ref=${ref} onPointerMove=${point} onPointerLeave=${() => (cursor.value = null)}>
      ${
        width > 0 &&
        html`
          <svg width=${width} height=${height} role="img" aria-label=${label}>
            ${levels.map(grid)} ${timeTicks(from, to, span / TICK_SPACE).map(tick)}
            ${lines.map((line) => html`<${Line} ...${{ line, x, y, floor }} />`)} ${visible.map(mark)}
          </svg>
          <${Cursor} ...${{ chart: ref, lines, x, from, to, width, format }} />
        `
      }
    </div>
  `;
}

function Line({ line, x, y, floor }) {
  const parts = runs(line).map((run) => run.map(([at, level]) => [x(at), y(level)]));
  const area = (part) => `M${part.join('L')}V${floor}H${part[0][0]}z`;
  const dots = parts.filter((part) => part.length === 1).map(([point]) => `M${point}h0`);
  return html`
    <g style=${{ color: `var(${line.color})` }}>
      ${line.isFilled && html`<path class="area" d=${parts.map(area).join('')} />`}
      <path class=${line.isDashed ? 'line dashed' : 'line'} d=${parts.map((part) => `M${part.join('L')}`).join('')} />
      <path class="line dots" d=${dots.join('')} />
    </g>
  `;
}

function Cursor({ chart, lines, x, from, to, width, format }) {
  const at = cursor.value?.at;
  if (!(at >= from && at <= to)) return null;
  const points = lines.map((line) => ({ line, index: nearest(line.xs, at) }));
  const known = points.filter(({ line, index }) => line.ys[index] != null);
  known.sort((one, other) => other.line.ys[other.index] - one.line.ys[one.index]);
  const style = x(at) < width / 2 ? { left: `${x(at) + 12}px` } : { right: `${width - x(at) + 12}px` };
  const row = ({ line, index }) => html`
    <div class="row">
      <${Key} color=${line.color}>${line.label}<//>
      <span class="number push">${format(line.ys[index])}</span>
    </div>
  `;
  return html`
    <i class="cursor" style=${{ left: `${x(at)}px` }} />
    ${
      cursor.value.chart === chart &&
      known.length > 0 &&
      html`
        <div class="tooltip" role="tooltip" style=${style}>
          <b>${time(known[0].line.xs[known[0].index])}</b>
          ${known.map(row)}
        </div>
      `
    }
  `;
}
