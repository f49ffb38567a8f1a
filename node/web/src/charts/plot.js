// The canvas of a line chart. uPlot provides the axes, the cursor and the selection. The lines are drawn here, because
// uPlot needs common x values, and the union of those of 500 curves is too large.

import { uPlot } from '../vendor/uplot.js';
import { duration, value } from '../core/format.js';
import { colorOf } from '../core/theme.js';
import { multiples, ticks } from './scales.js';
import { gapsOf, indicesIn, visibleParts, xExtent, yRange, zoomed } from './series.js';

const STEP_INCREMENTS = Array.from({ length: 16 }, (_, power) => [1, 2, 5].map((digit) => digit * 10 ** power)).flat();
const METRIC_INCREMENTS = Array.from({ length: 60 }, (_, at) =>
  [1, 2, 5].map((digit) => +`${digit}e${at - 30}`),
).flat();
const TIME_INCREMENTS = [0.001, 0.01, 0.1, 0.5, 1, 2, 5, 10, 30, 60, 120, 300, 600, 1800, 3600, 7200, 21_600].concat(
  STEP_INCREMENTS.map((days) => days * 86_400),
);
/** An unsmoothed line with more visible points is one pixel wide, which browsers draw much faster. */
const THICK_POINTS_MAX = 200;
/** Width in pixels within which a band shows the lowest and the highest point. */
const BAND_COLUMN = 4;
const SCALE_LOG = 3;

export function formatX(x, { byTime, xKey }, increment = 0) {
  if (!byTime) return value(x, xKey ? 6 : 4);
  return increment < 60 || x < 1 ? `${value(x, 10)} s` : duration(x * 1000).replace(/ 0+ \w+$/, '');
}

function axes({ byTime, xKey, isLog, unit = 1, format = (y) => value(y, 8) }) {
  const font = `12px ${getComputedStyle(document.body).fontFamily}`;
  const common = { font, stroke: () => colorOf('--text-3'), ticks: { show: false } };
  const x = {
    size: 24,
    space: (_plot, _axis, _low, high) => Math.max(72, 24 + 7 * value(Math.round(high)).length),
    splits: (_plot, _axis, low, high, increment) => multiples(low, high, increment),
    incrs: byTime ? TIME_INCREMENTS : xKey ? METRIC_INCREMENTS : STEP_INCREMENTS,
    grid: { show: false },
    border: { show: true, width: 1, stroke: () => colorOf('--line-strong') },
    values: (_, marks) => marks.map((mark) => formatX(mark, { byTime, xKey }, marks[1] - marks[0] || 0)),
  };
  const y = {
    size: (_, labels) => 10 + 7 * Math.max(4, ...(labels ?? []).map((label) => label.length)),
    grid: { width: 1, stroke: () => colorOf('--line') },
    splits: (_plot, _axis, low, high) => ticks(low / unit, high / unit, isLog, 7).map((tick) => tick * unit),
    filter: (_, marks) => marks,
    values: (_, marks) => marks.map((mark) => format(mark)),
  };
  return [
    { ...common, ...x },
    { ...common, ...y },
  ];
}

/** Creates a chart in `element`. `onZoom` gets a range or `null`, and `onCursor` gets the position of the pointer. */
export function createPlot(element, options) {
  const { isLog, onZoom, onCursor } = options;
  let view = { lines: [], x: [0, 1], y: [0.1, 1] };
  function select({ select: { left, width } }) {
    if (width > 4) onZoom([plot.posToVal(left, 'x'), plot.posToVal(left + width, 'x')]);
    plot.setSelect({ width: 0, height: 0 }, false);
  }
  function point({ cursor: { left, top }, over }) {
    if (left < 0 || !over.matches(':hover')) return onCursor(null);
    onCursor({ x: plot.posToVal(left, 'x'), y: plot.posToVal(top, 'y'), left: left + over.offsetLeft });
  }
  function wheel(event) {
    if (!event.ctrlKey && !event.metaKey) return;
    event.preventDefault();
    onZoom(zoomed(view.x, plot.posToVal(event.offsetX, 'x'), Math.exp(event.deltaY / 400), xExtent(view.lines)));
  }
  const sync = { key: 'page', filters: { pub: (type) => type === 'mousemove' } };
  const settings = {
    width: element.clientWidth,
    height: element.clientHeight,
    padding: [8, 24, 0, 0],
    legend: { show: false },
    cursor: { y: false, points: { show: false }, drag: { setScale: false }, sync },
    scales: { x: { time: false, range: () => view.x }, y: { distr: isLog ? SCALE_LOG : 1, range: () => view.y } },
    series: [{}, { paths: () => null, points: { show: false } }],
    axes: axes(options),
    hooks: { draw: [(plot) => drawLines(plot, view, isLog)], setSelect: [select], setCursor: [point] },
  };
  const plot = new uPlot(settings, [view.x, view.y], element);
  plot.over.addEventListener('dblclick', () => onZoom(null));
  plot.over.addEventListener('wheel', wheel, { passive: false });
  return {
    show(lines, range, size, settings, pointed) {
      const x = range ?? xExtent(lines);
      view = { lines, x, y: yRange(lines, x, settings), pointed };
      if (options.unit && !isLog) view.y[0] = 0;
      if (size.width && (size.width !== plot.width || size.height !== plot.height)) plot.setSize(size);
      plot.setData([view.x, view.y]);
    },
    /** The position of `x` for `onCursor`. */
    place: (x) => ({ x, y: view.y[1], left: plot.valToPos(x, 'x') + plot.over.offsetLeft }),
    destroy: () => plot.destroy(),
  };
}

function drawLines(plot, { lines, x, y, pointed }, isLog) {
  const { ctx, bbox } = plot;
  ctx.save();
  ctx.beginPath();
  ctx.rect(bbox.left - 3, bbox.top, bbox.width + 6, bbox.height);
  ctx.clip();
  ctx.lineJoin = 'round';
  const chosen = pointed && lines.find((line) => line.entry === pointed);
  const [isBehind, opacity] = [(line) => (chosen ? line !== chosen : line.isMuted), chosen ? 0.3 : 1];
  for (const line of lines.filter(isBehind)) drawLine(plot, { ...line, isMuted: true, opacity }, x, isLog);
  const inFront = (line) => (line.isMuted ? { ...line, isMuted: false, color: '--text' } : line);
  const colored = lines.filter((line) => !isBehind(line)).map(inFront);
  for (const { raw, band, members = [], color } of colored) {
    if (raw) drawOriginal(plot, raw, x, isLog, Math.min(0.14, 0.35 / colored.length));
    if (band) drawBand(plot, band, color, x, isLog ? y[0] : -Infinity);
    for (const member of members) drawLine(plot, { ...member, color, isMuted: true, opacity: 0.3 }, x, isLog);
  }
  for (const line of colored) drawLine(plot, line, x, isLog);
  for (const line of [...lines.filter(isBehind), ...colored]) drawGaps(plot, line.gaps ?? gapsOf(line), line.color);
  for (const { attempts = [], color } of colored) drawAttempts(plot, attempts, color, colored.length === 1);
  ctx.restore();
}

/** A dashed line where an attempt begins. Only the last has a label, because several would overlap. */
function drawAttempts(plot, starts, color, hasLabel) {
  const [{ ctx, bbox }, ratio, lefts] = [plot, uPlot.pxRatio, starts.map((x) => plot.valToPos(x, 'x', true))];
  if (!lefts.length) return;
  [ctx.strokeStyle, ctx.globalAlpha, ctx.lineWidth] = [colorOf(color), 0.7, ratio];
  ctx.setLineDash([3 * ratio, 3 * ratio]);
  ctx.beginPath();
  for (const left of lefts) {
    ctx.moveTo(left, bbox.top);
    ctx.lineTo(left, bbox.top + bbox.height);
  }
  ctx.stroke();
  const isLate = lefts.at(-1) > bbox.left + bbox.width / 2;
  [ctx.fillStyle, ctx.textAlign, ctx.textBaseline] = [colorOf('--text'), isLate ? 'right' : 'left', 'top'];
  if (hasLabel) ctx.fillText('new attempt', lefts.at(-1) + (isLate ? -4 : 4) * ratio, bbox.top + 2 * ratio);
}

/** The area between two edges. A logarithmic axis cannot show values below its `floor`. */
function drawBand(plot, edges, color, range, floor) {
  const [{ ctx }, [lower, upper]] = [plot, edges.map((edge) => visibleParts(edge, range, false))];
  [ctx.fillStyle, ctx.globalAlpha] = [colorOf(color), 0.16];
  lower.forEach((part, at) => {
    ctx.beginPath();
    for (const [x, y] of [...part, ...(upper[at] ?? []).toReversed()])
      ctx.lineTo(plot.valToPos(x, 'x', true), plot.valToPos(Math.max(y, floor), 'y', true));
    ctx.fill();
  });
}

/** A triangle at the top marks where values stop being finite numbers, for example because a training has diverged. */
function drawGaps(plot, gaps, color) {
  const [{ ctx, bbox }, size] = [plot, 4 * uPlot.pxRatio];
  [ctx.fillStyle, ctx.globalAlpha] = [colorOf(color), 1];
  ctx.beginPath();
  for (const x of gaps) {
    const left = plot.valToPos(x, 'x', true);
    ctx.moveTo(left, bbox.top);
    ctx.lineTo(left + size, bbox.top + 2 * size);
    ctx.lineTo(left - size, bbox.top + 2 * size);
  }
  ctx.fill();
}

/** The pale curve behind a smoothed one. Dense lines would add up to the full colour, so they become a band. */
function drawOriginal(plot, curve, range, isLog, opacity) {
  const [{ ctx }, { xs, ys }, [first, last]] = [plot, curve, indicesIn(curve.xs, range)];
  if (last - first <= THICK_POINTS_MAX) return drawLine(plot, { ...curve, isMuted: true, opacity: 0.22 }, range, isLog);
  const [width, columns] = [Math.round(BAND_COLUMN * uPlot.pxRatio), new Map()];
  for (let at = first; at <= last; at++) {
    if (ys[at] === null || (isLog && ys[at] <= 0)) continue;
    const [left, y] = [Math.floor(plot.valToPos(xs[at], 'x', true) / width) * width, plot.valToPos(ys[at], 'y', true)];
    const [top, bottom] = columns.get(left) ?? [y, y];
    columns.set(left, [Math.min(top, y), Math.max(bottom, y)]);
  }
  [ctx.fillStyle, ctx.globalAlpha] = [colorOf(curve.color), opacity];
  for (const [left, [top, bottom]] of columns) ctx.fillRect(left, top, width, Math.max(1, bottom - top));
}

function drawLine(plot, { xs, ys, raw, summaries, color, dash = [], isMuted, opacity = 1 }, range, isLog) {
  const [{ ctx }, ratio, [first, last]] = [plot, uPlot.pxRatio, indicesIn(xs, range)];
  const isThick = !isMuted && (raw || summaries || last - first <= THICK_POINTS_MAX);
  ctx.strokeStyle = ctx.fillStyle = colorOf(color);
  ctx.globalAlpha = opacity;
  ctx.lineWidth = isThick ? 1.75 * ratio : isMuted ? 1 : ratio;
  ctx.setLineDash(isThick ? dash.map((length) => length * ratio) : []);
  ctx.beginPath();
  const isGap = (at) => ys[at] === null || (isLog && ys[at] <= 0);
  let end = null;
  for (let at = first; at <= last; at++) {
    const point = isGap(at) ? null : [plot.valToPos(xs[at], 'x', true), plot.valToPos(ys[at], 'y', true)];
    if (point && end) ctx.lineTo(point[0], point[1]);
    // A point between two gaps is on no line.
    else if (point && isGap(at + 1)) ctx.rect(point[0] - ratio, point[1] - ratio, 2 * ratio, 2 * ratio);
    else if (point) ctx.moveTo(point[0], point[1]);
    end = point;
  }
  ctx.stroke();
  if (!end || last < xs.length - 1 || (isMuted && last > 0)) return;
  ctx.beginPath();
  ctx.arc(...end, 3 * ratio, 0, 2 * Math.PI);
  ctx.fill();
}
