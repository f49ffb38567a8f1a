// The axes and lines of a chart over the time of day. Pure functions.

import { clock } from '../core/format.js';
import { multiples } from './scales.js';

const [MINUTE, DAY] = [60_000, 86_400_000];
const STEPS = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360, 720].map((minutes) => minutes * MINUTE);
const DAY_STEPS = [1, 2, 7, 14, 28, 91, 182, 364].map((days) => days * DAY);

/** Up to about `most` pairs of a round local time and its text. */
export function timeTicks(from, to, most) {
  const least = (to - from) / Math.max(1, most);
  const step = [...STEPS, ...DAY_STEPS].find((step) => step >= least) ?? least;
  const offset = new Date(to).getTimezoneOffset() * MINUTE;
  function text(at) {
    const [, month, day, year] = new Date(at).toDateString().split(' ');
    if (step >= 91 * DAY) return `${month} ${year}`;
    return step >= DAY || clock(at) === '00:00' ? `${Number(day)} ${month}` : clock(at);
  }
  return multiples(from - offset, to - offset, step).map((at) => [at + offset, text(at + offset)]);
}

/** At least two round numbers. The first and the last one enclose all values. */
export function valueAxis(values, fromZero) {
  const numbers = values.filter(Number.isFinite);
  let low = numbers.reduce((one, other) => Math.min(one, other), fromZero ? 0 : (numbers[0] ?? 0));
  let high = numbers.reduce((one, other) => Math.max(one, other), low);
  if (high - low <= Math.abs(high) * 1e-9) {
    const room = Math.abs(high) / 10 || 1;
    [low, high] = [fromZero ? 0 : low - room, high + room];
  }
  const least = (high - low) / 4;
  const step = [1, 2, 5, 10].map((digit) => digit * 10 ** Math.floor(Math.log10(least))).find((step) => step >= least);
  const first = Math.floor(low / step);
  const length = Math.ceil(high / step) - first + 1;
  return Array.from({ length }, (_, at) => Number(((first + at) * step).toPrecision(14)));
}

/** Splits a line at its gaps. Each part is a list of pairs of time and value. */
export function runs({ xs, ys }) {
  const parts = [];
  ys.forEach((y, at) => {
    if (y == null) return;
    if (ys[at - 1] == null) parts.push([]);
    parts.at(-1).push([xs[at], y]);
  });
  return parts;
}
