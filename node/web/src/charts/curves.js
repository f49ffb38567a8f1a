// Line charts of metrics, with their data. A zoom first redraws the points that the page has, and then asks the node
// for finer ones.

import { effect, html, useLayoutEffect, useMemo, useRef, useSignal } from '../vendor/preact.js';
import { send } from '../core/api.js';
import { metric, plural, sentence } from '../core/format.js';
import { spreadText } from '../core/groups.js';
import { useQuery } from '../core/live.js';
import { palette } from '../core/theme.js';
import { useSize } from '../ui/basics.js';
import { against, shapeOf, stepsWithin } from './combine.js';
import { createPlot, formatX } from './plot.js';
import { attemptStarts, nearest, smoothed, toMeans, toPoints, withDetail, xExtent } from './series.js';
import { LineKey } from './sparkline.js';

export { ChartControls, useChartView, useTimeView } from './controls.js';
export { LineKey };

/** All curves of a request share this number of points, within the limits for one curve. */
const [POINTS_BUDGET, POINTS_MIN, POINTS_MAX] = [20_000, 100, 1000];
const [TOOLTIP_LINES, TOOLTIP_GAP] = [10, 12];
const OLD_NODE_HINT = 'Wait for the end of the job, or upgrade the node on which it runs.';
/** Number of points by which a key moves the cursor. */
const CURSOR_KEYS = { ArrowLeft: -1, ArrowRight: 1, PageUp: -25, PageDown: 25, Home: -Infinity, End: Infinity };

/** Loads the curves of a request, and finer points for the range that `rangeOf` finds in them. */
function useDetailed(request, rangeOf, every) {
  const useRange = (body) => useQuery(body, (signal) => send('POST', '/curves', body, signal), { every });
  const whole = useRange(request);
  const range = request && rangeOf(whole.data?.curves ?? []);
  const detail = useRange(range && { ...request, from: range[0], to: range[1] });
  const curves = useMemo(() => {
    return (whole.data?.curves ?? []).map(({ job, key, count, ...coarse }) => {
      const fine = detail.data?.curves.find((curve) => curve.job === job && curve.key === key);
      const joined = (convert) => withDetail(convert(coarse, request.by_time), fine && convert(fine, request.by_time));
      const attempts = attemptStarts(coarse, request.by_time);
      return { job, key, count, attempts, ...joined(toPoints), means: joined(toMeans) };
    });
  }, [whole.data, detail.data, request.by_time]);
  const reasons = Object.values(whole.data?.errors ?? {});
  const missing =
    reasons[0] && new Error(`The curves of ${plural(reasons.length, 'job')} are missing. ${sentence(reasons[0])}`);
  return { curves, range, isStale: whole.isStale, error: whole.error ?? detail.error ?? missing };
}

/**
 * Loads the metrics `keys` of `jobs`. Each curve has `job`, `key`, `xs`, `ys`, and `means` for smoothing. With
 * `onlyMeans`, `xs` and `ys` may be empty.
 */
export function useCurves(jobs, keys, { byTime, xKey, settled, weight, onlyMeans, rank }, isLive) {
  const size = jobs.length * keys.length;
  // Peaks need two points for each section.
  const budget = onlyMeans ? 2 * POINTS_BUDGET : POINTS_BUDGET;
  const points = Math.max(POINTS_MIN, Math.min(POINTS_MAX, Math.floor(budget / size)));
  const request = { jobs, keys, rank, points, by_time: byTime, means: Boolean(weight || xKey || onlyMeans) };
  const every = isLive && 3000 + 50 * size;
  const stepsOfZoom = (curves) => settled && stepsWithin(curves, settled);
  const x = useDetailed(size > 0 && Boolean(xKey) && { ...request, keys: [xKey] }, stepsOfZoom, every);
  const asked = size > 0 && { ...request, only_means: Boolean(onlyMeans && !xKey) };
  const y = useDetailed(asked, () => (xKey ? x.range : settled), every);
  const shape = shapeOf(y.curves);
  const curves = useMemo(() => {
    if (!xKey || shape === 'single values') return y.curves;
    const rulers = new Map(x.curves.filter(({ key }) => key === xKey).map((curve) => [curve.job, curve]));
    return y.curves.filter(({ job }) => rulers.has(job)).map((curve) => against(curve, rulers.get(curve.job)));
  }, [x.curves, y.curves, xKey]);
  const rough = (weight || onlyMeans) && !y.isStale && curves.filter((curve) => !curve.means).length;
  const problem = `${plural(rough, 'curve')} cannot be ${onlyMeans ? 'averaged' : 'smoothed'}. ${OLD_NODE_HINT}`;
  const error = y.error ?? x.error ?? (rough ? new Error(problem) : undefined);
  return { curves, shape, error, isStale: y.isStale || x.isStale };
}

/** The deviation beside the mean of a group of `size` jobs. */
export const Spread = ({ summary, size }) =>
  summary && html`<small class="number">${spreadText(summary, size)}</small>`;

/**
 * Each line is a curve with `label`, `color`, and optionally `dash` and `isMuted`. The mean of a group also has what
 * `meanCurve` returns. A chart of amounts has a `unit`. Its axis starts at zero, and its ticks are round in that unit.
 * The signal `pointed` names the `entry` of a line that stands out.
 */
export function LineChart({ label, lines: curves, view, format, unit, pointed }) {
  const { byTime, xKey, isLog, onZoom, range, settled } = view;
  const [extent, lines] = [settled ?? xExtent(curves), smoothed(curves, view)];
  const [[ref, size], plot, cursor] = [useSize(), useRef(), useSignal(null)];
  useLayoutEffect(() => {
    plot.current = createPlot(ref.current, {
      byTime,
      xKey,
      isLog,
      format,
      unit,
      onZoom,
      onCursor: (at) => (cursor.value = at),
    });
    return plot.current.destroy;
  }, [byTime, xKey, isLog, unit, palette.value]);
  useLayoutEffect(() => effect(() => plot.current.show(lines, range.value, size, view, pointed?.value)));
  function onKeyDown(event) {
    if (event.key === 'Escape') cursor.value = null;
    if (!CURSOR_KEYS[event.key]) return;
    event.preventDefault();
    const [from, to] = range.value ?? extent;
    const xs = [...new Set(lines.flatMap((line) => line.xs))].filter((x) => x >= from && x <= to);
    xs.sort((one, other) => one - other);
    const at = (cursor.value ? nearest(xs, cursor.value.x) : -1) + CURSOR_KEYS[event.key];
    if (xs.length) cursor.value = plot.current.place(xs[Math.max(0, Math.min(xs.length - 1, at))]);
  }
  return html`
    <div class="chart">
      <div
        class="plot"
        ref=${ref}
        role="img"
        aria-label="${label}, ${plural(lines.length, 'curve')}"
        aria-description="The arrow keys read its values."
        tabindex="0"
        onKeyDown=${onKeyDown}
        onBlur=${() => (cursor.value = null)}
      />
      <div aria-live="polite"><${Tooltip} ...${{ cursor, lines, view, format }} /></div>
    </div>
  `;
}

/** Puts a tooltip beside the cursor, towards the middle of its chart, unless the window or a board would cut it. */
function place(tooltip, cursor) {
  const chart = tooltip.closest('.chart').getBoundingClientRect();
  const frame = (tooltip.closest('.table-charts .board') ?? document.body).getBoundingClientRect();
  const [least, most] = [frame.left - chart.left, frame.right - chart.left - tooltip.offsetWidth];
  const sides = [cursor + TOOLTIP_GAP, cursor - TOOLTIP_GAP - tooltip.offsetWidth];
  if (cursor > chart.width / 2) sides.reverse();
  const left = sides.find((left) => left >= least && left <= most) ?? Math.max(least, Math.min(most, sides[0]));
  const top = Math.min(TOOLTIP_GAP, innerHeight - chart.top - tooltip.offsetHeight - TOOLTIP_GAP);
  Object.assign(tooltip.style, { left: `${left}px`, top: `${top}px` });
}

function Tooltip({ cursor, lines, view, format = metric }) {
  if (!cursor.value) return null;
  const { x, y, left } = cursor.value;
  const closestTo = (axis, target) => (one, other) => Math.abs(one[axis] - target) - Math.abs(other[axis] - target);
  const points = lines.flatMap((line) => {
    const at = nearest(line.xs, x);
    return line.xs.length ? [{ line, at, x: line.xs[at], y: line.ys[at] }] : [];
  });
  if (!points.length) return null;
  const position = points.sort(closestTo('x', x))[0].x;
  const reaching = points.filter(({ line }) => {
    const { xs } = line.raw ?? line;
    return xs[0] <= position && position <= xs.at(-1);
  });
  const shown = reaching
    .sort(closestTo('y', y))
    .slice(0, TOOLTIP_LINES)
    .sort((one, other) => (one.y === null) - (other.y === null) || other.y - one.y);
  return html`
    <div class="tooltip" role="tooltip" ref=${(element) => element && place(element, left)}>
      <b>${view.xKey || (view.byTime ? 'After' : 'Step')} ${formatX(position, view)}</b>
      ${shown.some(({ line }) => line.raw || line.isSmoothed) && html`<span class="faint"> smoothed</span>`}
      ${shown.map(
        ({ line, at, x, y }) => html`
          <div class="row">
            <${LineKey} ...${line} />
            <span class="cut">${line.label}</span>
            ${x !== position && html`<span class="faint">at ${formatX(x, view)}</span>`}
            <span class="number push">${y === null ? 'no number' : format(y)}</span>
            <${Spread} summary=${line.summaries?.[at]} size=${line.size} />
          </div>
        `,
      )}
    </div>
  `;
}
