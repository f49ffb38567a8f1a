// Tiny curves and the keys of lines, for the cells of tables. They do not need the chart library.

import { html } from '../vendor/preact.js';
import { send } from '../core/api.js';
import { useQuery } from '../core/live.js';

const [WIDTH, HEIGHT, POINTS] = [80, 16, 40];

/** Loads coarse curves, and returns a function from job and metric to values. */
export function useSparklines(jobs, keys, isLive) {
  const load = (signal) => send('POST', '/curves', { jobs, keys, points: POINTS }, signal);
  const { data } = useQuery(jobs.length && keys.length && [jobs, keys], load, { every: isLive && 15_000, delay: 150 });
  return (job, key) => data?.curves.find((curve) => curve.job === job && curve.key === key)?.values;
}

export function Sparkline({ values = [], fromZero }) {
  const numbers = values.filter(Number.isFinite);
  const [low, high] = [fromZero ? 0 : Math.min(...numbers), Math.max(...numbers)];
  const y = (value) => HEIGHT * (1 - (value - low) / (high - low || 1));
  const x = (at) => (WIDTH * at) / (values.length - 1 || 1);
  const points = values.flatMap((value, at) => (Number.isFinite(value) ? [`${x(at)} ${y(value)}`] : []));
  const gaps = values.flatMap((value, at) => (Number.isFinite(value) ? [] : [`M${x(at)} 0V${HEIGHT}`]));
  return html`
    <svg class="sparkline" width=${WIDTH} height=${HEIGHT} aria-hidden="true">
      ${fromZero && points.length > 1 && html`<path class="area" d="M${points.join('L')}V${HEIGHT}H0z" />`}
      ${
        points.length > 1 &&
        html`
          <path d="M${points.join('L')}" />
          <path d="M${points.at(-1)}h0" stroke-width="4" />
        `
      }
      ${gaps.length > 0 && html`<path class="not-finite" d=${gaps.join('')} />`}
    </svg>
  `;
}

export function LineKey({ color, dash }) {
  return html`
    <svg class="line-key" aria-hidden="true" style=${{ stroke: `var(${color})` }}>
      <path d="M0 2h18" stroke-dasharray=${dash?.map((length) => length / 2).join()} />
    </svg>
  `;
}
