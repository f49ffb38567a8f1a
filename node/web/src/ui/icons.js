// Icons on a grid of 16 × 16. Each state of a job has its own shape, so colour is never the only sign.

import { html } from '../vendor/preact.js';
import { capitalized } from '../core/format.js';

const RING = 'M8 2.5a5.5 5.5 0 1 0 0 11a5.5 5.5 0 1 0 0-11';

/** A path, or several paths by their CSS class. */
const ICONS = {
  running: { pale: RING, line: 'M8 2.5A5.5 5.5 0 0 1 13.5 8', solid: 'M8 6.5a1.5 1.5 0 1 0 0 3a1.5 1.5 0 1 0 0-3' },
  preparing: { dashed: RING },
  queued: `${RING}M8 5v3.2l2 1.3`,
  completed: 'm3.5 8.5 3 3 6-7',
  failed: { solid: 'M5.7 2.5h4.6l3.2 3.2v4.6l-3.2 3.2H5.7l-3.2-3.2V5.7z', hole: 'm6 6 4 4m0-4-4 4' },
  stopped: 'M4 4h8v8H4z',
  paused: 'M5.5 3.5v9M10.5 3.5v9',
  pruned: 'M2.5 8h7M7 5.5 9.5 8 7 10.5M12.5 4v8',
  pending: { dashed: RING },
  skipped: `${RING}M4.2 11.8l7.6-7.6`,
  calendar: 'M2.5 4h11v9.5h-11zM2.5 7h11M5.5 2.5v3M10.5 2.5v3',
  play: 'M5 3.2v9.6L12.5 8z',
  warning: 'M8 2.5 14 13H2zM8 6.5v3M8 11.2v.1',
  info: `${RING}M8 7.5V11M8 5.2v.1`,
  search: 'M7 2.8a4.2 4.2 0 1 0 0 8.4a4.2 4.2 0 1 0 0-8.4M10.2 10.2l3.3 3.3',
  close: 'm4 4 8 8m0-8-8 8',
  plus: 'M8 3v10M3 8h10',
  left: 'M10 3.5 5.5 8l4.5 4.5',
  right: 'm6 3.5 4.5 4.5L6 12.5',
  open: 'M3.5 6 8 10.5 12.5 6',
  down: 'M8 3v10m-3.5-3.5L8 13l3.5-3.5',
  up: 'M8 13V3M4.5 6.5 8 3l3.5 3.5',
  more: { thick: 'M3 8h.01M8 8h.01M13 8h.01' },
  copy: 'M5.5 5.5h8v8h-8zM3.5 10.5h-1v-8h8v1',
  pin: 'M5.5 2.5h5l-.7 4.5 2.2 2.5H4L6.2 7zM8 9.5v4',
  again: 'M13 8a5 5 0 1 1-1.5-3.6L13 6M13 2.5V6H9.5',
  compare: 'M2.5 12.5c3 0 3-8 5.5-8s2 5 5.5 5M2.5 5c4 0 4 6 11 6',
  chart: 'M2.5 2.5v11h11M5.5 10 8 6.5l2 2L13 4',
  tag: 'M2.5 8.5v-6h6l5 5-6 6zM5.5 5.5v.1',
  expand: 'M9.5 2.5h4v4M6.5 13.5h-4v-4M13.5 2.5l-4 4M2.5 13.5l4-4',
  columns: 'M2.5 3h11v10h-11zM6.2 3v10M9.8 3v10',
  download: 'M8 2.5V10M4.8 7 8 10.2 11.2 7M3 13.5h10',
  file: 'M4 2h5l3.5 3.5V14H4zM9 2v3.5h3.5',
  hit: 'M9 2 4 9h3.5L7 14l5-7H8.5z',
  wrap: 'M2.5 4h11M2.5 8h9a2 2 0 0 1 0 4H8m1.8-1.8L8 12l1.8 1.8M2.5 12H5',
  edit: 'm3 13 .6-3L11 2.6 13.4 5 6 12.4z',
  archive: 'M2.5 3h11v3h-11zM3.5 6v7h9V6M6.5 8.5h3',
  trash: 'M3 4.5h10M6.5 2.5h3M4.5 4.5l.5 9h6l.5-9',
  dataset: 'M3 4c0-2.2 10-2.2 10 0s-10 2.2-10 0v8c0 2.2 10 2.2 10 0V4M3 8c0 2.2 10 2.2 10 0',
  model: 'M8 2 13.5 5v6L8 14l-5.5-3V5zM2.5 5 8 8l5.5-3M8 8v6',
  service: 'M2.5 3h11v4h-11zM2.5 9h11v4h-11zM5 5h.1M5 11h.1',
  send: 'M3 8h10M9.5 4.5 13 8l-3.5 3.5',
  view: 'M4 2.5h8v11l-4-3-4 3z',
};

export function Icon({ name }) {
  const icon = ICONS[name] ?? ICONS.queued;
  const paths = typeof icon === 'string' ? { line: icon } : icon;
  return html`
    <svg class="icon" viewBox="0 0 16 16" aria-hidden="true">
      ${Object.entries(paths).map(([style, d]) => html`<path class=${style} d=${d} />`)}
    </svg>
  `;
}

export function StateIcon({ state }) {
  return html`<span class="state ${state}" role="img" title=${capitalized(state)}><${Icon} name=${state} /></span>`;
}
