// The settings that all charts of a screen share, and their controls. The address holds them.

import { html, useLayoutEffect, useRef, useSignal, useState } from '../vendor/preact.js';
import { sortedByName } from '../core/format.js';
import { kindOf, nameOf } from '../core/job.js';
import { param, setParams } from '../core/route.js';
import { Button, Segments, Select } from '../ui/basics.js';
import { readRange } from './layout.js';

const [ZOOM_PAUSE_MS, SLIDER_PAUSE_MS] = [150, 60];
const ZOOM_WIDTH_MIN = 1e-3;
const WEIGHT_MAX = 0.99;
const AXES = [
  ['', 'Step'],
  ['time', 'Time'],
];

function readWeight() {
  const weight = Number(param('smooth'));
  return weight > 0 ? Math.min(weight, WEIGHT_MAX) : 0;
}

/**
 * `range` follows a zoom at once, and `settled` after a pause. With `hasMetricAxis`, the metric `xKey` can be the
 * horizontal axis.
 */
export function useChartView({ onlyTime = false, hasMetricAxis = false } = {}) {
  const ends = readRange(param('zoom'));
  const settled = ends.includes(null) ? null : ends;
  const xKey = hasMetricAxis && kindOf(param('axis')) === 'metric' ? nameOf(param('axis')) : '';
  const [range, timer] = [useSignal(settled), useRef()];
  useLayoutEffect(() => {
    range.value = settled;
    return () => clearTimeout(timer.current);
  }, [param('zoom')]);
  function onZoom(next) {
    if (next && next[1] - next[0] < (xKey ? Math.abs(next[0]) / 1e6 : ZOOM_WIDTH_MIN)) return;
    range.value = next;
    const rounded = (x) => Number(xKey ? x.toPrecision(9) : x.toFixed(4));
    clearTimeout(timer.current);
    timer.current = setTimeout(() => setParams({ zoom: next?.map(rounded).join() }, { replace: true }), ZOOM_PAUSE_MS);
  }
  const [byTime, isLog] = [onlyTime || param('axis') === 'time', param('scale') === 'log'];
  return { range, settled, onZoom, onlyTime, byTime, xKey, isLog, weight: readWeight() };
}

/** The view for metrics without steps. While the other charts show steps, it has a zoom of its own. */
export function useTimeView(view) {
  const range = useSignal(null);
  const onZoom = (next) => (!next || next[1] - next[0] >= ZOOM_WIDTH_MIN) && (range.value = next);
  return view.byTime ? view : { ...view, byTime: true, settled: null, range, onZoom };
}

/** Each of `metrics` can be chosen as the horizontal axis. */
export function ChartControls({ view, metrics }) {
  const names = metrics && sortedByName([...new Set([...metrics, view.xKey])].filter(Boolean), String);
  return html`
    ${view.settled && html`<button class="link" onClick=${() => setParams({ zoom: '' })}>Reset zoom</button>`}
    <${Smoothing} weight=${view.weight} />
    <${Button} aria-pressed=${view.isLog} onClick=${() => setParams({ scale: !view.isLog && 'log', log: [] })}>
      Log scale
    <//>
    ${
      !view.onlyTime &&
      html`
        <${names ? Select : Segments}
          label="Horizontal axis"
          options=${[...AXES, ...(names ?? []).map((name) => [`metric:${name}`, name])]}
          value=${view.xKey || view.byTime ? param('axis') : ''}
          onChange=${(axis) => setParams({ axis, zoom: '' })}
        />
      `
    }
  `;
}

/** Browsers limit how often the address may change, so it follows the slider after a pause. */
function Smoothing({ weight }) {
  const [[draft, setDraft], timer] = [useState(null), useRef()];
  useLayoutEffect(() => () => clearTimeout(timer.current), []);
  function onInput(event) {
    const next = event.target.valueAsNumber;
    setDraft(next);
    clearTimeout(timer.current);
    timer.current = setTimeout(() => {
      setParams({ smooth: next || '' }, { replace: true });
      setDraft(null);
    }, SLIDER_PAUSE_MS);
  }
  const shown = draft ?? weight;
  return html`
    <span class="smoothing row muted">
      Smoothing
      <input
        type="range"
        aria-label="Smoothing"
        min="0"
        max=${WEIGHT_MAX}
        step="0.01"
        value=${shown}
        onInput=${onInput}
      />
      <span class="number">${shown.toFixed(2)}</span>
    </span>
  `;
}
