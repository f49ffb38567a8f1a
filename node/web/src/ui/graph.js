// Boxes in columns, with a line from each box to those that need it. It draws stages, lineage and pipelines.

import { html, useLayoutEffect } from '../vendor/preact.js';
import { classes, useSize } from './basics.js';

const [WIDTH_MIN, WIDTH_MAX, HEIGHT, ROW_HEIGHT, GAP_MIN, GAP_MAX] = [168, 212, 48, 60, 40, 200];

const clamp = (least, number, most) => Math.max(least, Math.min(most, Math.floor(number)));

/** Draws placed stages or steps. `describe` returns the `icon`, `caption`, `href`, `title` and `kind` of a box. */
export function Graph({ stages, columns, rows, describe }) {
  const [ref, size] = useSize();
  const width = clamp(WIDTH_MIN, (size.width + GAP_MIN) / columns - GAP_MIN, WIDTH_MAX);
  const gap = clamp(GAP_MIN, (size.width - columns * width) / (columns - 1 || 1), GAP_MAX);
  const [left, top] = [(stage) => stage.column * (width + gap), (stage) => stage.row * ROW_HEIGHT];
  // On a narrow screen, the box that the graph is about must be in view, or else one that needs attention.
  useLayoutEffect(() => {
    const current = ref.current.querySelector('.current') ?? ref.current.querySelector('a:is(.failed, .running)');
    if (current) ref.current.scrollLeft = current.offsetLeft + (width - size.width) / 2;
  }, [size.width, columns]);
  function edge(from, to) {
    const [x, start, end] = [left(to), top(from) + HEIGHT / 2, top(to) + HEIGHT / 2];
    const curve = `C${x - gap / 2} ${start} ${x - gap / 2} ${end} ${x} ${end}`;
    return `M${left(from) + width} ${start}H${x - gap}${curve}${to.isLane ? `h${width}` : ''}`;
  }
  function box(stage) {
    const { icon, caption, href, title, kind } = describe(stage);
    const style = { left: `${left(stage)}px`, top: `${top(stage)}px`, width: `${width}px`, height: `${HEIGHT}px` };
    return html`
      <a class=${classes('stage', kind)} style=${style} href=${href} title=${title}>
        ${icon}
        <b class="cut">${stage.name}</b>
        <small class="cut">${caption}</small>
      </a>
    `;
  }
  return html`
    <div class="stages" ref=${ref}>
      <svg width=${columns * (width + gap) - gap} height=${(rows - 1) * ROW_HEIGHT + HEIGHT} aria-hidden="true">
        <path d=${stages.flatMap((stage) => stage.inputs.map((input) => edge(input, stage))).join('')} />
      </svg>
      ${stages.filter((stage) => !stage.isLane).map(box)}
    </div>
  `;
}
