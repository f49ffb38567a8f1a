// Ranks jobs and finds their differences. A job is a row of the search. Pure functions.

/** Sorts the best first. `sign` is 1 if high values are better, else -1. Jobs without a number come last. */
export function ranked(jobs, column, sign) {
  const score = (job) => (Number.isFinite(job[column]) ? job[column] * sign : -Infinity);
  return jobs.toSorted((one, other) => score(other) - score(one) || 0);
}

export const isSame = (one, other) => one === other || JSON.stringify(one) === JSON.stringify(other);
export const differs = (jobs, column) => jobs.some((job) => !isSame(job[column], jobs[0][column]));

/** The jobs that lie within all `brushes`, which are ranges from 0 to 1 by column. */
export function brushed(jobs, axes, brushes) {
  const active = axes.filter(({ column }) => brushes[column]);
  const isWithin = (place, [from, to]) => place >= from && place <= to;
  return jobs.filter((job) => active.every(({ column, at }) => isWithin(at(job[column]), brushes[column])));
}

/** The address has each brush as `FROM,TO,COLUMN`. */
export function readBrushes(texts) {
  const entries = texts.map((text) => text.split(',')).map(([from, to, ...name]) => [name.join(), [+from, +to]]);
  return Object.fromEntries(entries.filter(([, [from, to]]) => from < to));
}

export const writeBrushes = (brushes) =>
  Object.entries(brushes).flatMap(([column, range]) =>
    range ? [`${range.map((at) => at.toFixed(3))},${column}`] : [],
  );
