// Arithmetic on curves. A curve is `{ xs, ys }`, sorted by x. A y of `null` is a gap. Pure functions.

/** The distance between larger values could be infinite. */
const Y_MAX = 1e307;
/** Smoothing forgets at most this many times along the axis, so it treats long and short curves of a chart alike. */
const SMOOTHING_STEPS = 1000;
const OUTLIER_SHARE = 0.05;

export const bounded = (y) => Math.max(-Y_MAX, Math.min(Y_MAX, y));

/** Converts a curve of the API. Steps can go back, for example after a restart from a checkpoint. */
export function toPoints({ steps, seconds, values }, byTime) {
  const xs = byTime ? seconds : steps;
  const order = [...xs.keys()].sort((one, other) => xs[one] - xs[other]);
  return { xs: order.map((at) => xs[at]), ys: order.map((at) => values[at]) };
}

/** The x values of the first point of each attempt that follows the points of another one. */
export function attemptStarts({ steps, seconds, attempt_seconds: starts = [] }, byTime) {
  const firsts = new Set(starts.map((start) => seconds.findIndex((second) => second >= start)));
  return [...firsts].filter((at) => at > 0).map((at) => (byTime ? seconds : steps)[at]);
}

/** The index of the first value that is not less than `x`. */
export function lowerBound(xs, x) {
  let [low, high] = [0, xs.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (xs[middle] < x) low = middle + 1;
    else high = middle;
  }
  return low;
}

export function nearest(xs, x) {
  const at = Math.min(lowerBound(xs, x), xs.length - 1);
  return at > 0 && x - xs[at - 1] < xs[at] - x ? at - 1 : at;
}

/** The first and last index of the points in a range, with one neighbour on each side. */
export function indicesIn(xs, [from, to]) {
  if (xs[0] > to || xs.at(-1) < from) return [0, -1];
  return [Math.max(0, lowerBound(xs, from) - 1), xs.at(-1) <= to ? xs.length - 1 : lowerBound(xs, to)];
}

/** The means of the sections of a curve of the API. `sizes` has the number of points in each. */
export function toMeans({ means }, byTime) {
  return means && { ...toPoints(means, byTime), sizes: means.values.map(() => means.count / means.values.length) };
}

/** Replaces a part of a coarse curve by finer points. The rest stays, so that zooming out shows something at once. */
export function withDetail(whole, detail) {
  if (!whole || !detail?.xs.length) return whole;
  const [start, end] = [lowerBound(whole.xs, detail.xs[0]), whole.xs.findLastIndex((x) => x <= detail.xs.at(-1)) + 1];
  const join = (axis) => whole[axis].slice(0, start).concat(detail[axis], whole[axis].slice(end));
  return Object.fromEntries(Object.keys(whole).map((axis) => [axis, join(axis)]));
}

/**
 * An exponential moving average of means, corrected so that it does not start at zero. Earlier points lose `1 - weight`
 * of their weight with each point, but at most once in each thousandth of `range`.
 */
export function smooth({ xs, ys, sizes }, weight, [from, to]) {
  let [average, total] = [0, 0];
  const averages = ys.map((y, at) => {
    if (at) total *= weight ** Math.min(sizes[at], (SMOOTHING_STEPS * (xs[at] - xs[at - 1])) / (to - from));
    if (y === null) return null;
    total += sizes[at];
    const share = sizes[at] / total;
    average = average * (1 - share) + y * share;
    return average;
  });
  return { xs, ys: averages };
}

/** The lines as a view shows them. A smoothed line has the original one as `raw`. */
export function smoothed(lines, { weight, settled }) {
  const range = settled ?? xExtent(lines);
  return lines.map((line) =>
    weight && line.means ? { ...line, ...smooth(line.means, weight, range), raw: line } : line,
  );
}

/** The x values at which a curve stops having finite numbers. */
export const gapsOf = ({ xs, ys }) => xs.filter((_, at) => ys[at] === null && ys[at - 1] !== null);

/** Splits the points in a range at their gaps. Each part is a list of pairs of x and y. */
export function visibleParts({ xs, ys }, range, isLog) {
  const parts = [[]];
  for (let [at, last] = indicesIn(xs, range); at <= last; at++) {
    if (ys[at] !== null && !(isLog && ys[at] <= 0)) parts.at(-1).push([xs[at], ys[at]]);
    else if (parts.at(-1).length) parts.push([]);
  }
  return parts.filter((part) => part.length);
}

export function xExtent(curves) {
  const ends = curves.map((curve) => curve.raw ?? curve).flatMap(({ xs }) => (xs.length ? [xs[0], xs.at(-1)] : []));
  const [low, high] = ends.length ? [Math.min(...ends), Math.max(...ends)].map(bounded) : [0, 1];
  return [low, high > low ? high : low + Math.max(1, Math.abs(low) / 1e9)];
}

/** The values that are visible in a range, with a margin. */
export function yExtent(curves, range, isLog) {
  let [low, high] = [Infinity, -Infinity];
  for (const { xs, ys } of curves) {
    for (let [at, last] = indicesIn(xs, range); at <= last; at++) {
      if (ys[at] === null || (isLog && ys[at] <= 0)) continue;
      low = Math.min(low, ys[at]);
      high = Math.max(high, ys[at]);
    }
  }
  if (low > high) return [0.1, 1];
  [low, high] = [low, high].map(bounded);
  if (isLog) return [low / 1.05, high * 1.05];
  const margin = (high - low || Math.abs(high) || 1) * 0.06;
  return [low - margin, high + margin];
}

/** Outliers lie further outside of the middle 90 % of the values than half the width of that part. */
function withoutOutliers(curves, range, isLog) {
  const values = curves.flatMap((curve) => visibleParts(curve, range, isLog).flat()).map(([, y]) => y);
  const [scale, sorted] = [isLog ? Math.log : Number, new Float64Array(values).sort()];
  const skipped = Math.round(sorted.length * OUTLIER_SHARE);
  const [low, high] = [scale(sorted[skipped]), scale(sorted.at(-1 - skipped))];
  const ys = sorted.filter((y) => scale(y) >= low - (high - low) / 2 && scale(y) <= high + (high - low) / 2);
  return ys.length ? [{ xs: range, ys: [ys[0], ys.at(-1)] }] : [];
}

/** The vertical range of a chart with its bands. `limits` are the ends that the user has set, or `null` for each. */
export function yRange(lines, range, { isLog, ignoresOutliers, limits = [] }) {
  // The lower edge of a band can be arbitrarily near to zero, which would stretch a logarithmic axis.
  const raised = ({ ys: means }, { xs, ys }) => ({ xs, ys: ys.map((y, at) => Math.max(y, means[at] / 2)) });
  const edges = (line) => line.band?.map((edge) => (isLog ? raised(line, edge) : edge));
  const curves = lines.flatMap((line) => [line, ...((!line.isMuted && (edges(line) ?? line.members)) || [])]);
  const automatic = yExtent(ignoresOutliers ? withoutOutliers(curves, range, isLog) : curves, range, isLog);
  const [from, to] = limits.map((end) => (end === null || (isLog && end <= 0) ? null : bounded(end)));
  const [low, high] = [from ?? automatic[0], to ?? automatic[1]];
  if (low < high) return [low, high];
  // All values are beyond the one end that is set.
  const room = Math.abs(from ?? to) / 2 || 1;
  return from == null ? [high - room, high] : [low, low + room];
}

/** Scales a range around `center`. Returns `null` if it then covers `whole`. */
export function zoomed([from, to], center, factor, whole) {
  const range = [
    Math.max(whole[0], center - (center - from) * factor),
    Math.min(whole[1], center + (to - center) * factor),
  ];
  return range[0] === whole[0] && range[1] === whole[1] ? null : range;
}
