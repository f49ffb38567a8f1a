// Turns the lines of a chart into an SVG picture, or into the rows of a table. Pure functions.

import { value } from '../core/format.js';
import { ticks } from './scales.js';
import { indicesIn, visibleParts, xExtent, yRange } from './series.js';

const [WIDTH, TOP, FLOOR, RIGHT] = [720, 40, 360, 24];
const [LEGEND_TOP, LEGEND_LINE, LEGEND_LINES, CHARACTER] = [FLOOR + 62, 18, 32, 7];

const axisName = ({ xKey, byTime }) => xKey || (byTime ? 'seconds' : 'step');

/** The points within the zoom. A job has its logged values, and its smoothed ones. A group has its statistics. */
export function pointRows(metric, lines, view) {
  const [from, to] = view.settled ?? [-Infinity, Infinity];
  const name = lines.some((line) => line.raw || line.isSmoothed) ? `${metric} smoothed` : metric;
  const titles = lines[0].summaries
    ? ['group', axisName(view), `${name} mean`, 'deviation', 'min', 'max', 'jobs']
    : ['name', axisName(view), ...new Set([metric, name]), 'id'];
  const rows = lines.flatMap(({ title, job, xs, ys, raw, summaries }) =>
    xs.flatMap((x, at) => {
      const { deviation, min, max, jobs = 0 } = summaries?.[at] ?? {};
      const values = raw ? [raw.ys[at], ys[at]] : [ys[at]];
      return x < from || x > to ? [] : [[title, x, ...values, ...(summaries ? [deviation, min, max, jobs] : [job])]];
    }),
  );
  return [titles, ...rows];
}

/** XML cannot contain control characters, not even as references. */
const escaped = (text) =>
  String(text)
    .replace(/[\p{Cc}\p{Cs}\ufffe\uffff]/gu, ' ')
    .replace(/[&<>"]/g, (sign) => `&#${sign.charCodeAt(0)};`);

function tag(name, attributes, content = '') {
  const known = Object.entries(attributes).filter(([, text]) => text !== undefined);
  return `<${name}${known.map(([key, text]) => ` ${key}="${escaped(text)}"`).join('')}>${content}</${name}>\n`;
}

/** A document that needs no style sheet. `colorOf` returns the colour of a token. */
export function svgOf(metric, lines, view, colorOf) {
  const range = view.settled ?? xExtent(lines);
  const [low, high] = yRange(lines, range, view);
  const levels = ticks(low, high, view.isLog, 7);
  const left = 20 + CHARACTER * Math.max(4, ...levels.map((level) => value(level, 8).length));
  const scale = view.isLog ? Math.log : Number;
  const round = (pixels) => Math.round(100 * Math.max(-1e6, Math.min(1e6, pixels))) / 100;
  const x = (at) => round(left + ((at - range[0]) / (range[1] - range[0])) * (WIDTH - RIGHT - left));
  const y = (at) => round(FLOOR - ((scale(at) - scale(low)) / (scale(high) - scale(low))) * (FLOOR - TOP));
  const trace = (points) => points.map(([at, level]) => `${x(at)} ${y(level)}`).join('L');
  const stroke = ({ color, dash }) => ({ stroke: colorOf(color), 'stroke-dasharray': dash?.join(' ') });
  const text = (left, top, words, more) =>
    tag('text', { x: left, y: top, fill: colorOf('--text-2'), ...more }, escaped(words));

  function path(curve, style) {
    const parts = visibleParts(curve, range, view.isLog);
    const isDot = (part) => part.length === 1;
    const dots = parts.filter(isDot).map(([[at, level]]) => {
      return tag('circle', { cx: x(at), cy: y(level), r: 2, fill: style.stroke, opacity: style.opacity });
    });
    return tag('path', { d: parts.map((part) => `M${trace(part)}`).join(''), ...style }) + dots.join('');
  }
  function background({ band, members, raw, color }) {
    if (!band)
      return (members ?? (raw ? [raw] : [])).map((curve) => path(curve, { ...stroke({ color }), opacity: 0.22 }));
    const [lower, upper] = band.map((edge) => visibleParts(edge, range, false));
    const inside = ([at, level]) => [at, view.isLog ? Math.max(low, level) : level];
    const d = lower.map((part, at) => `M${trace([...part, ...(upper[at] ?? []).toReversed()].map(inside))}z`);
    return [tag('path', { d: d.join(''), fill: colorOf(color), opacity: 0.16 })];
  }

  const shown = lines.filter(({ xs }) => indicesIn(xs, range)[1] >= 0);
  const [muted, colored] = [true, false].map((isMuted) => shown.filter((line) => Boolean(line.isMuted) === isMuted));
  const plot = [
    ...muted.map((line) => path(line, stroke(line))),
    ...colored.flatMap(background),
    ...colored.map((line) => path(line, { ...stroke(line), 'stroke-width': 1.75 })),
  ];
  const grid = (level) =>
    tag('path', { d: `M${left} ${y(level)}H${WIDTH - RIGHT}`, stroke: colorOf('--line') }) +
    text(left - 8, y(level) + 4, value(level, 8), { 'text-anchor': 'end' });
  const keys = colored.slice(0, LEGEND_LINES).map((line, at) => {
    const top = LEGEND_TOP + at * LEGEND_LINE;
    return (
      tag('path', { d: `M${left} ${top - 4}h24`, ...stroke(line), 'stroke-width': 2 }) +
      text(left + 32, top, line.label)
    );
  });
  const [height, area] = [
    LEGEND_TOP + keys.length * LEGEND_LINE,
    { x: left - 3, y: TOP, width: WIDTH - RIGHT - left + 6, height: FLOOR - TOP },
  ];
  const content = [
    tag('rect', { width: WIDTH, height, fill: colorOf('--bg') }),
    text(left, 24, metric, { fill: colorOf('--text'), 'font-size': 14, 'font-weight': 600 }),
    ...levels.map(grid),
    tag('path', { d: `M${left} ${FLOOR}H${WIDTH - RIGHT}`, stroke: colorOf('--line-strong') }),
    ...ticks(...range, false, 6).map((at) => text(x(at), FLOOR + 18, value(at, 8), { 'text-anchor': 'middle' })),
    text((left + WIDTH - RIGHT) / 2, FLOOR + 38, axisName(view), { 'text-anchor': 'middle' }),
    tag('clipPath', { id: 'plot' }, tag('rect', area)),
    tag('g', { 'clip-path': 'url(#plot)', fill: 'none', 'stroke-linejoin': 'round' }, plot.join('')),
    ...keys,
  ];
  const frame = { xmlns: 'http://www.w3.org/2000/svg', width: WIDTH, height, viewBox: `0 0 ${WIDTH} ${height}` };
  return tag('svg', { ...frame, 'font-family': 'sans-serif', 'font-size': 12 }, content.join(''));
}
