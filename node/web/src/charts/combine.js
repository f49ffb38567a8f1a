// Combines curves that have different steps: the mean and the band of a group, and one metric against another.
// Pure functions.

import { gapsOf, lowerBound, withDetail } from './series.js';

/** Maximum number of points of the mean of a group. */
const GRID_MAX = 1000;

/** The mean and the sample standard deviation of the finite numbers in a list. `null` if there is none. */
export function summarize(values) {
  let [jobs, mean, squares, min, max] = [0, 0, 0, Infinity, -Infinity];
  for (const value of values) {
    if (!Number.isFinite(value)) continue;
    const before = mean;
    jobs++;
    mean += value / jobs - before / jobs;
    squares += (value - before) * (value - mean);
    [min, max] = [Math.min(min, value), Math.max(max, value)];
  }
  return jobs ? { jobs, mean, deviation: jobs > 1 ? Math.sqrt(squares / (jobs - 1)) : null, min, max } : null;
}

/** Replaces points with the same x by their mean. */
function distinct({ xs, ys }) {
  const result = { xs: [], ys: [] };
  for (let at = 0, end = 1; at < xs.length; at = end++) {
    while (xs[end] === xs[at]) end++;
    result.xs.push(xs[at]);
    result.ys.push(end - at > 1 ? (summarize(ys.slice(at, end))?.mean ?? null) : ys[at]);
  }
  return result;
}

/** The value on the line between two points, or `null` beside the curve. With `isStairs`, the last earlier value. */
function valueAt({ xs, ys, isStairs }, x) {
  const at = lowerBound(xs, x);
  if (xs[at] === x) return ys[at];
  if (isStairs) return ys[at - 1] ?? null;
  if (ys[at - 1] == null || ys[at] == null) return null;
  const [before, after, share] = [ys[at - 1], ys[at], (x - xs[at - 1]) / (xs[at] - xs[at - 1])];
  return before === after ? before : before * (1 - share) + after * share;
}

/** The lower and the upper edge of each kind of band. */
const EDGES = {
  deviation: ({ mean, deviation }) => [mean - deviation, mean + deviation],
  error: ({ mean, deviation, jobs }) => [-1, 1].map((sign) => mean + (sign * deviation) / Math.sqrt(jobs)),
  range: ({ min, max }) => [min, max],
};

/**
 * The mean of curves, with `summaries` for each point, the `gaps` of all curves, and a `band` of the given kind. A
 * curve counts from its first point to its last one, and is interpolated between them. It has up to `most` points
 * within `zoom`, and as many outside.
 */
export function meanCurve(curves, kind, zoom, most = GRID_MAX) {
  const members = curves.map(distinct);
  const all = new Float64Array(new Set(members.flatMap((member) => member.xs))).sort();
  // The first mean of a long curve stands in the middle of its section. Before it, the curve must not count as absent.
  const isLate = ({ xs, sizes }) => sizes?.[0] > 1 && xs[0] - all[0] < xs[1] - xs[0];
  const start = Math.max(all[0], ...curves.filter(isLate).map(({ xs }) => xs[0]));
  const thinned = (part) =>
    part.filter((_, at, { length }) => at % (Math.ceil(length / most) || 1) === 0 || at === length - 1);
  const parts = Map.groupBy(
    all.filter((x) => x >= start),
    (x) => !zoom || (x >= zoom[0] && x <= zoom[1]),
  );
  const xs = [...parts.values()].flatMap(thinned).sort((one, other) => one - other);
  const summaries = xs.map((x) => summarize(members.map((member) => valueAt(member, x))));
  const edges = Object.hasOwn(EDGES, kind) && summaries.map((summary) => summary && EDGES[kind](summary));
  const edge = (side) => ({ xs, ys: edges.map((pair) => (Number.isFinite(pair?.[side]) ? pair[side] : null)) });
  const ys = summaries.map((summary) => summary?.mean ?? null);
  return { xs, ys, summaries, gaps: members.flatMap(gapsOf), band: edges ? [edge(0), edge(1)] : undefined };
}

/**
 * Describes the value of a metric at each step. Counters such as epochs or tokens never fall, so their peaks lie on
 * the true curve, and include the steps at which they jump. Other metrics are read from their means.
 */
function rulerOf({ xs, ys, means }) {
  const rises = ys.every((y, at) => !at || y >= ys[at - 1]);
  if (rises) return { ...distinct({ xs, ys }), isStairs: ys.some((y, at) => y === ys[at - 1]) };
  const ends = { xs: [xs[0], xs.at(-1)], ys: [ys[0], ys.at(-1)] };
  return distinct(means ? withDetail(ends, means) : { xs, ys });
}

/** Gives each point of `curve` the value of `other` at its step as x. Points without such a value are left out. */
export function against(curve, other) {
  function moved(points, xOf) {
    const xs = points.xs.map(xOf);
    const order = [...xs.keys()].filter((at) => xs[at] !== null).sort((one, next) => xs[one] - xs[next]);
    const pick = (list) => list && order.map((at) => list[at]);
    return { xs: pick(xs), ys: pick(points.ys), sizes: pick(points.sizes) };
  }
  // MLflow logs each point at step 0 by default. Then the points belong together by their order.
  const isPaired = [curve, other].every(({ xs, means }) => means && xs[0] === xs.at(-1)) && curve.count === other.count;
  const ruler = rulerOf(other);
  const xOf = isPaired ? (_, at) => other.means.ys[at] ?? null : (step) => valueAt(ruler, step);
  const means = curve.means && moved(curve.means, xOf);
  const attempts = isPaired ? [] : curve.attempts?.map(xOf).filter((x) => x !== null);
  return { ...curve, ...(isPaired ? means : moved(curve, xOf)), means, ...(curve.attempts && { attempts }) };
}

/** The range of steps outside of which no curve of the API has a value between `from` and `to`. */
export function stepsWithin(curves, [from, to]) {
  let [first, last] = [Infinity, -Infinity];
  for (const { steps, values } of curves) {
    for (let at = 1; at < steps.length; at++) {
      if (Math.max(values[at - 1], values[at]) < from || Math.min(values[at - 1], values[at]) > to) continue;
      [first, last] = [Math.min(first, steps[at - 1]), Math.max(last, steps[at])];
    }
  }
  return first < last ? [first, last] : null;
}

/** `lines`, `without steps` or `single values`. MLflow logs each point at step 0, unless the script names a step. */
export function shapeOf(curves) {
  const lists = curves.map((curve) => (curve.xs.length ? curve : (curve.means ?? curve)));
  if (!lists.length || lists.some(({ xs }) => xs.at(-1) > xs[0])) return 'lines';
  return lists.some(({ ys }) => ys.some((y) => y !== ys[0])) ? 'without steps' : 'single values';
}
