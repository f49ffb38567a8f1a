// Measures the numbers of the job table in the font of this browser, so that none is ever cut.

import { useRef } from '../../vendor/preact.js';
import { neededWidths } from './columns.js';

const letters = new Map();

/** An element is measured, because a canvas does not know tabular digits. The best value of a column is bold. */
function widthOfLetter(letter) {
  if (!letters.has(letter)) {
    const probe = Object.assign(document.createElement('b'), {
      className: 'probe number',
      textContent: letter.replace(/\s/, '\u00a0'),
    });
    letters.set(letter, document.body.appendChild(probe).getBoundingClientRect().width);
    probe.remove();
  }
  return letters.get(letter);
}

export const measure = (text) => [...text].reduce((total, letter) => total + widthOfLetter(letter), 0);

/** Returns a function from a column to its needed widths. They never shrink, so that scrolling moves few columns. */
export function useNeededWidths(lines, baseline) {
  const known = useRef(new Map()).current;
  const jobs = [baseline, ...lines.map((line) => line.job)].filter(Boolean);
  const groups = lines.map((line) => line.group).filter(Boolean);
  return (column) => {
    const [now, before] = [neededWidths(column, jobs, baseline, measure, groups), known.get(column)];
    const widest = (kind) => Math.max(now[kind], before?.[kind] ?? 0);
    return known.set(column, { number: widest('number'), delta: widest('delta'), text: widest('text') }).get(column);
  };
}
