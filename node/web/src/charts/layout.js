// The layout of a board of charts: its sections, its search, and how the address holds its settings. Pure functions.

import { sortedByName } from '../core/format.js';
import { byImportance, direction, metricKind } from '../core/relevance.js';
import { bounded } from './series.js';

export const [PINNED, UNPREFIXED, SPEEDS] = ['/pinned', '/other', '/speed'];
/** The node gives such a prefix to a curve whose name another logger has taken. */
const NAMESAKE = /^(csv|json|tensorboard|wandb)\//;

/**
 * Sorts the charts of a job, which are pairs of a title and metrics. Scores and losses take turns, so the first charts
 * have both. Namesakes, counters and flat lines come last. `summaries` has the range of each metric.
 */
export function mostTellingFirst(charts, summaries) {
  const isFlat = (key) => summaries[key] !== undefined && summaries[key].min === summaries[key].max;
  const isOf = (title, ...kinds) => kinds.includes(metricKind(title));
  const tier = ([title, keys]) =>
    [true, isOf(title, 'Other', 'Speed'), NAMESAKE.test(title), isOf(title, 'Counter'), keys.every(isFlat)].lastIndexOf(
      true,
    );
  const main = ([, keys]) => keys.toSorted(byImportance)[0];
  const isPart = ([title]) => !/^((total|mean)_)?(loss|acc(uracy)?|reward)$/i.test(title);
  const sorted = charts.toSorted((one, other) => byImportance(main(one), main(other)) || isPart(one) - isPart(other));
  const kinds = Map.groupBy(sorted, (chart) => `${tier(chart)} ${direction(chart[0])}`);
  const turns = [...kinds.values()].flatMap((kind) => kind.map((chart, turn) => ({ chart, turn, tier: tier(chart) })));
  return turns.sort((one, other) => one.tier - other.tier || one.turn - other.turn).map(({ chart }) => chart);
}

/** A name matches if it contains the text, or if the text is a regular expression that it matches. */
export function matcher(text) {
  const contains = (name) => name.toLowerCase().includes(text.trim().toLowerCase());
  try {
    const pattern = new RegExp(text.trim(), 'i');
    return (name) => contains(name) || pattern.test(name);
  } catch {
    return contains;
  }
}

/** Pairs of a section and its metrics. The pinned ones come first, then results. Speeds have their own. */
export function sectionsOf(metrics, pinned, text) {
  const found = sortedByName(metrics.filter(matcher(text)), String);
  const sections = new Map([[PINNED, [...new Set(pinned)].filter((name) => found.includes(name))]]);
  const order = (one, other) => byImportance(one, other) || one.includes('/') - other.includes('/');
  for (const name of found.filter((name) => !pinned.includes(name)).sort(order)) {
    const section = metricKind(name) === 'Speed' ? SPEEDS : (name.match(/^\/*([^/]+)\//)?.[1] ?? UNPREFIXED);
    if (!sections.has(section)) sections.set(section, []);
    sections.get(section).push(name);
  }
  return [...sections].filter(([, names]) => names.length);
}

const numberOf = (text) => (text?.trim() && Number.isFinite(Number(text)) ? bounded(Number(text)) : null);

/** Reads `FROM,TO`. An end that is missing is `null`. */
export function readRange(text) {
  const [from, to] = [0, 1].map((at) => numberOf(text.split(',')[at]));
  return from !== null && to !== null && from >= to ? [null, null] : [from, to];
}

const metricOfRange = (text) => text.split(',').slice(2).join();

/** The address has each vertical range as `FROM,TO,METRIC`. */
export const rangeOf = (texts, name) => readRange(texts.find((text) => metricOfRange(text) === name) ?? '');

export function withRange(texts, name, range) {
  const others = texts.filter((text) => metricOfRange(text) !== name);
  return range.every((end) => end === null) ? others : [...others, `${range},${name}`];
}

/** Gives each key a number from 0 that no other key has. It follows from the key, unless it is taken. */
export function assignSlots(keys, colors) {
  const [slots, size] = [new Map(), colors * Math.ceil(keys.length / colors)];
  for (const key of keys.toSorted()) {
    let slot = [...key].reduce((hash, letter) => (31 * hash + letter.codePointAt(0)) % 65_521, 0) % colors;
    while ([...slots.values()].includes(slot)) slot = (slot + 1) % size;
    slots.set(key, slot);
  }
  return slots;
}
