// The slider that goes through the steps of images, texts and tables.

import { html, useState } from '../../vendor/preact.js';
import { count } from '../../core/format.js';
import { param, setParams } from '../../core/route.js';

export const VIEWS = Object.entries({ '': 'One step', steps: 'Over steps' });

/**
 * Returns the steps up to the chosen one, and the slider. The address has the step, unless it is the newest.
 * @type {(noun: string, word: string, items: {step: number}[], isStrip: boolean) => [number[], unknown]}
 */
export function useSteps(noun, word, items, isStrip) {
  const [dragged, setDragged] = useState(null);
  const steps = [...new Set(items.map(({ step }) => step))].sort((a, b) => a - b);
  const name = `at-${word}`;
  const wanted = param(name) ? steps.findLastIndex((step) => step <= Number(param(name))) : steps.length - 1;
  const at = Math.min(dragged ?? Math.max(0, wanted), steps.length - 1);
  function choose({ target }) {
    setDragged(null);
    setParams({ [name]: target.value < steps.length - 1 ? steps[target.value] : '' }, { replace: true });
  }
  const slider =
    steps.length > 1 &&
    html`
      <div class="row image-steps">
        <input
          type="range"
          aria-label="${noun} by ${word}"
          aria-valuetext="${word} ${steps[at]}"
          max=${steps.length - 1}
          value=${at}
          onInput=${({ target }) => setDragged(Number(target.value))}
          onChange=${choose}
        />
        <b class="number">${isStrip && 'up to '}${word} ${count(steps[at])}</b>
      </div>
    `;
  return [steps.slice(0, at + 1), slider];
}
