// Line charts of metrics, with their data and controls. A zoom first redraws the points that the page has, and then
// asks the node for finer ones. The address holds the settings.

import { effect, html, useLayoutEffect, useMemo, useRef, useSignal } from '../vendor/preact.js';
import { send } from '../core/api.js';
import { metric, plural, sentence } from '../core/format.js';
import { useQuery } from '../core/live.js';
import { param, setParams } from '../core/route.js';
import { palette } from '../core/theme.js';
import { Button, Segments, Select, useSize } from '../ui/basics.js';
import { createPlot, formatX } from './plot.js';
import { nearest, smooth, toMeans, toPoints, withDetail, xExtent } from './series.js';

/** All curves of a request share this number of points, within the limits for one curve. */
const [POINTS_BUDGET, POINTS_MIN, POINTS_MAX] = [20_000, 100, 1000];
const ZOOM_PAUSE_MS = 150;
const ZOOM_WIDTH_MIN = 1e-3;
const TOOLTIP_LINES = 8;
const SMOOTHING = { low: 0.6, high: 0.92 };
const OLD_NODE_HINT = 'Wait for the end of the job, or upgrade the node on which it runs.';
/** Number of points by which a key moves the cursor. */
const CURSOR_KEYS = { ArrowLeft: -1, ArrowRight: 1, PageUp: -25, PageDown: 25, Home: -Infinity, End: Infinity };

/** The settings that all charts of a screen share. `range` follows a zoom at once, and `settled` after a pause. */
export function useChartView({ onlyTime = false } = {}) {
  const [from, to] = param('zoom').split(',').map(Number);
  const settled = from < to ? [from, to] : null;
  const [range, timer] = [useSignal(settled), useRef()];
  useLayoutEffect(() => {
    range.value = settled;
    return () => clearTimeout(timer.current);
  }, [param('zoom')]);
  function onZoom(next) {
    if (next && next[1] - next[0] < ZOOM_WIDTH_MIN) return;
    range.value = next;
    const store = () => setParams({ zoom: next?.map((x) => Number(x.toFixed(4))).join() }, { replace: true });
    clearTimeout(timer.current);
    timer.current = setTimeout(store, ZOOM_PAUSE_MS);
  }
  const [byTime, isLog] = [onlyTime || param('axis') === 'time', param('scale') === 'log'];
  return { range, settled, onZoom, onlyTime, byTime, isLog, weight: SMOOTHING[param('smooth')] };
}

/** The view for metrics without steps. While the other charts show steps, it has a zoom of its own. */
export function useTimeView(view) {
  const range = useSignal(null);
  const onZoom = (next) => (!next || next[1] - next[0] >= ZOOM_WIDTH_MIN) && (range.value = next);
  return view.byTime ? view : { ...view, byTime: true, settled: null, range, onZoom };
}

export function ChartControls({ view }) {
  const smoothing = Object.entries({ '': 'Not smoothed', low: 'Smooth a little', high: 'Smooth a lot' });
  return html`
    ${view.settled && html`<button class="link" onClick=${() => setParams({ zoom: '' })}>Reset zoom</button>`}
    <${Select}
      label="Smoothing"
      options=${smoothing}
      value=${param('smooth')}
      onChange=${(smooth) => setParams({ smooth })}
    />
    <${Button} aria-pressed=${view.isLog} onClick=${() => setParams({ scale: !view.isLog && 'log' })}>Log scale<//>
    ${
      !view.onlyTime &&
      html`
        <${Segments}
          label="Horizontal axis"
          options=${[
            ['', 'Step'],
            ['time', 'Time'],
          ]}
          value=${param('axis')}
          onChange=${(axis) => setParams({ axis, zoom: '' })}
        />
      `
    }
  `;
}

/** Loads the metrics `keys` of `jobs`. Each curve has `job`, `key`, `xs`, `ys`, and `means` for smoothing. */
export function useCurves(jobs, keys, { byTime, settled, weight }, isLive) {
  const size = jobs.length * keys.length;
  const points = Math.max(POINTS_MIN, Math.min(POINTS_MAX, Math.floor(POINTS_BUDGET / size)));
  const request = { jobs, keys, points, by_time: byTime, means: Boolean(weight) };
  const every = isLive && 3000 + 50 * size;
  const useRange = (body) => useQuery(size && body, (signal) => send('POST', '/curves', body, signal), { every });
  const whole = useRange(request);
  const detail = useRange(settled && { ...request, from: settled[0], to: settled[1] });
  const curves = useMemo(() => {
    return (whole.data?.curves ?? []).map(({ job, key, ...coarse }) => {
      const fine = detail.data?.curves.find((curve) => curve.job === job && curve.key === key);
      const joined = (convert) => withDetail(convert(coarse, byTime), fine && convert(fine, byTime));
      return { job, key, ...joined(toPoints), means: joined(toMeans) };
    });
  }, [whole.data, detail.data, byTime]);
  const reasons = Object.values(whole.data?.errors ?? {});
  const missing =
    reasons[0] && new Error(`The curves of ${plural(reasons.length, 'job')} are missing. ${sentence(reasons[0])}`);
  const rough = weight && !whole.isStale && curves.filter((curve) => !curve.means).length;
  const unsmoothed = rough ? new Error(`${plural(rough, 'curve')} cannot be smoothed. ${OLD_NODE_HINT}`) : undefined;
  return { curves, error: whole.error ?? detail.error ?? missing ?? unsmoothed };
}

export function LineKey({ color, dash }) {
  return html`
    <svg class="line-key" aria-hidden="true" style=${{ stroke: `var(${color})` }}>
      <path d="M0 2h18" stroke-dasharray=${dash?.map((length) => length / 2).join()} />
    </svg>
  `;
}

/**
 * Each line is a curve with `label`, `color`, and optionally `dash` and `isMuted`. A chart of amounts has a `unit`. Its
 * axis starts at zero, and its ticks are round in that unit.
 */
export function LineChart({ label, lines: curves, view, format, unit }) {
  const { byTime, isLog, onZoom, range, settled, weight } = view;
  const extent = settled ?? xExtent(curves);
  const lines = curves.map((curve) =>
    weight && curve.means ? { ...curve, ...smooth(curve.means, weight, extent), raw: curve } : curve,
  );
  const [[ref, size], plot, cursor] = [useSize(), useRef(), useSignal(null)];
  useLayoutEffect(() => {
    plot.current = createPlot(ref.current, {
      byTime,
      isLog,
      format,
      unit,
      onZoom,
      onCursor: (at) => (cursor.value = at),
    });
    return plot.current.destroy;
  }, [byTime, isLog, unit, palette.value]);
  useLayoutEffect(() => effect(() => plot.current.show(lines, range.value, size)));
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
      <div aria-live="polite"><${Tooltip} ...${{ cursor, lines, byTime, format, width: size.width }} /></div>
    </div>
  `;
}

function Tooltip({ cursor, lines, byTime, format = metric, width }) {
  if (!cursor.value) return null;
  const { x, y, left } = cursor.value;
  const closestTo = (axis, target) => (one, other) => Math.abs(one[axis] - target) - Math.abs(other[axis] - target);
  const points = lines.flatMap((line) => {
    const at = nearest(line.xs, x);
    return line.ys[at] == null ? [] : [{ line, x: line.xs[at], y: line.ys[at] }];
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
    .sort((one, other) => other.y - one.y);
  const style = left < width / 2 ? { left: `${left + 12}px` } : { right: `${width - left + 12}px` };
  return html`
    <div class="tooltip" role="tooltip" style=${style}>
      <b>${byTime ? 'After' : 'Step'} ${formatX(position, byTime)}</b>
      ${shown.some(({ line }) => line.raw) && html`<span class="faint"> smoothed</span>`}
      ${shown.map(
        ({ line, x, y }) => html`
          <div class="row">
            <${LineKey} ...${line} />
            <span class="cut">${line.label}</span>
            ${x !== position && html`<span class="faint">at ${formatX(x, byTime)}</span>`}
            <span class="number push">${format(y)}</span>
          </div>
        `,
      )}
    </div>
  `;
}
