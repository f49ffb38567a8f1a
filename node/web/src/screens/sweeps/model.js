// Turns a sweep and its trials into rows, axes and sentences. Pure functions.
// A row is a trial with the fields of a row of the job search, so the charts of the comparison can draw it.

import { axisFor, NOT_SET, ticks, withMissing } from '../../charts/scales.js';
import { count, digitsFor, parameter, plural, value } from '../../core/format.js';

/** The states of trials, in the order in which the budget shows them. */
export const STATES = ['completed', 'pruned', 'failed', 'stopped', 'paused', 'running', 'waiting'];
/** Up to this number, each value of a choice has a label. */
const LEVELS_MAX = 6;
/** A result is an outlier if it is this many times as far from the best as the worst of the best 80 %. */
const OUTLIER_FACTOR = 4;
const SEARCHES = { grid: 'grid search', random: 'random search', sobol: 'Sobol search', tpe: 'TPE search' };
const SCHEDULERS = {
  asha: 'ASHA',
  hyperband: 'Hyperband',
  median: 'the median rule',
  pbt: 'population-based training',
};

export const sweepName = (sweep) => sweep.name || sweep.id.slice(0, 18);
export const isActive = (sweep) => ['running', 'paused'].includes(sweep.state);
export const endedCount = ({ completed, pruned, failed, stopped }) => completed + pruned + failed + stopped;
/** Whether trials are compared by another value than their last one. */
export const isSummarized = (objective) => (objective?.summary ?? 'last') !== 'last';
export const objectiveName = (objective) =>
  isSummarized(objective) ? `${objective.summary} ${objective.metric}` : objective?.metric;

/** 1 if high values of the objective are better, else -1. */
export const signOf = (sweep) => (sweep.objective?.goal === 'maximize' ? 1 : -1);

export function method({ search, scheduler }) {
  return (SEARCHES[search] ?? search) + (scheduler ? ` with ${SCHEDULERS[scheduler] ?? scheduler}` : '');
}

/** At most `most` evenly spaced items, with the first and the last one. */
export function thinned(items, most) {
  if (items.length <= most) return items;
  return Array.from({ length: most }, (_, at) => items[Math.round((at * (items.length - 1)) / (most - 1))]);
}

/** The parameters of the definition, and then those that only trials have. An explicit list defines none. */
export function parametersOf(sweep, trials) {
  const known = new Map(sweep.parameters.map((known) => [known.name, known]));
  const names = new Set([...known.keys(), ...trials.flatMap((trial) => Object.keys(trial.params))]);
  return [...names].map((name) => ({ name, column: `param:${name}`, values: [], ...known.get(name) }));
}

/** The rows of the trials that have a value, each once. The order is that of the node: the best first. */
export function rowsOf(sweep, trials, parameters) {
  const unique = new Map(trials.filter((trial) => trial.value !== null).map((trial) => [trial.number, trial]));
  const cell = (item) => (item === undefined ? NOT_SET : typeof item === 'number' ? item : value(item));
  const rows = [...unique.values()].map((trial) => ({
    ...trial,
    ...Object.fromEntries(parameters.map(({ name, column }) => [column, cell(trial.params[name])])),
    [`metric:${sweep.objective?.metric}`]: trial.value,
    id: trial.job,
    name: 'Trial',
  }));
  const group = ({ state }) => ({ completed: 0, failed: 2 })[state] ?? 1;
  const reached = (row) => (group(row) && row.reports.at(-1)?.step) || 0;
  const byValue = (one, other) => signOf(sweep) * (other.value - one.value) || one.number - other.number;
  return rows.sort((one, other) => group(one) - group(other) || reached(other) - reached(one) || byValue(one, other));
}

/** The colour of the row at this place of the ranking. Few rows are dark, so that the best ones stand out. */
export const shadeOf = (place, total) =>
  `--v${5 - [0.04, 0.15, 0.35, 0.6].filter((top) => place > top * total).length}`;

/** Round numbers just outside of `values`. An axis between them rarely changes when a trial is added. */
function roundEnds(values, isLog) {
  const [low, high] = [Math.min(...values), Math.max(...values)];
  if (!(low < high) || values.every(Number.isInteger)) return values;
  const unit = (size) => 10 ** Math.floor(Math.log10(size));
  const step = (end) => unit(isLog && low > 0 ? Math.min(end, high - low) : (high - low) / 3);
  const rounded = (end, round) => Number((round(end / step(end)) * step(end)).toPrecision(14));
  return [Math.min(low, rounded(low, Math.floor)), Math.max(high, rounded(high, Math.ceil))];
}

export function parameterAxis({ column, is_log: isLog, range, values }, rows) {
  const all = rows.map((row) => row[column]);
  const set = all.filter((item) => item !== NOT_SET);
  const isRange = range && !values.length && set.every(Number.isFinite);
  const { at, marks: round } = isRange ? axisFor(roundEnds(set, isLog), isLog) : axisFor(set);
  const levels = [...new Set(set)].sort((one, other) => at(one) - at(other));
  const marks = !isRange && levels.length <= LEVELS_MAX ? levels : round;
  return { column, ...(set.length === all.length ? { at, marks } : withMissing({ at, marks }, NOT_SET)) };
}

/**
 * An axis for results. A diverged trial would squeeze all others into one line, so outliers are drawn at the bad end,
 * and `isBeyond` is true for them. `marks` includes both ends, and `ticks` are round numbers.
 */
export function resultAxis(values, sign) {
  const sorted = values.filter(Number.isFinite).sort((one, other) => sign * (other - one));
  const reach = OUTLIER_FACTOR * Math.abs(sorted[Math.ceil(0.8 * (sorted.length - 1))] - sorted[0]);
  const kept = sorted.filter((item) => !reach || Math.abs(item - sorted[0]) <= reach);
  const [low, high] = sign > 0 ? [kept.at(-1), kept[0]] : [kept[0], kept.at(-1)];
  const isLog = sign < 0 && low > 0 && high / low >= 30;
  const { at, marks } = axisFor([low, high], isLog);
  const clamped = (item) => Math.min(high, Math.max(low, item));
  const isBeyond = (item) => item !== clamped(item);
  return { at: (item) => at(clamped(item)), marks, ticks: kept.length ? ticks(low, high, isLog, 6) : [], isBeyond };
}

/** Returns a function that writes the numbers of one column or axis, all with the same number of decimals. */
export function alike(items, digits) {
  const sizes = items.filter((item) => Number.isFinite(item) && item).map(Math.abs);
  const rounded = (number) => Number(number.toPrecision(digitsFor(number, digits)));
  const decimals = (size) => String(rounded(size)).split('.')[1]?.length ?? 0;
  const exponential = (item) => (digitsFor(item, 0) ? item.toExponential() : item.toExponential(2));
  if (sizes.some((size) => size < 0.01)) return (item) => (item ? exponential(item) : '0');
  const most = Math.max(0, ...sizes.map(decimals));
  return (item) => (Math.abs(item) < 1e4 ? item.toFixed(most) : value(item));
}

/** The trials that were better than all with a lower number. Completed trials count if there are any. */
export function records(sweep, rows) {
  const completed = rows.filter((row) => row.state === 'completed');
  const counted = completed.length ? completed : rows.filter((row) => row.state !== 'failed');
  // The rows may be a sample. The node knows all improvements, but it also counts pruned trials.
  const all = [...counted, ...(sweep.scheduler ? [] : sweep.improvements)];
  const found = [];
  for (const trial of all.sort((one, other) => one.number - other.number))
    if (!found.length || signOf(sweep) * (trial.value - found.at(-1).value) > 0) found.push(trial);
  return found;
}

/** Says which values of a parameter the best trials have. `rows` begin with the best. */
export function finding({ name, column }, rows) {
  const best = rows.slice(0, Math.min(10, Math.max(3, Math.round(rows.length / 8)))).map((row) => row[column]);
  const [low, high] = [Math.min(...best), Math.max(...best)];
  const all = `best ${plural(best.length, 'trial')}`;
  if (best.every(Number.isFinite) && low < high)
    return `The ${all} have ${name} from ${value(low, 2)} to ${value(high, 2)}.`;
  const times = (item) => best.filter((other) => other === item).length;
  const usual = best.reduce((one, other) => (times(other) > times(one) ? other : one));
  const subject = times(usual) === best.length ? `The ${all}` : `${count(times(usual))} of the ${all}`;
  const object = usual === NOT_SET ? `no ${name}` : `${name} ${parameter(usual)}`;
  return `${subject} ${times(usual) === 1 ? 'has' : 'have'} ${object}.`;
}

/** The lines of a CSV file. Parameters have a prefix, so that they cannot collide with the other columns. */
export function exportTable(sweep, trials) {
  const parameters = parametersOf(sweep, trials);
  const fields = ['number', 'job', 'state', 'value', 'step', 'node', 'attempts', 'compute_ms'];
  const cell = (item) => (typeof item === 'object' ? JSON.stringify(item) : item);
  return [
    [...fields, ...parameters.map(({ column }) => column)],
    ...trials.map((trial) => [
      ...fields.map((field) => (field === 'value' && trial.not_finite ? { f: trial.not_finite } : trial[field])),
      ...parameters.map(({ name }) => cell(trial.params[name])),
    ]),
  ];
}
