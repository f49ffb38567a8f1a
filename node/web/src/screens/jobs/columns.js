// The columns of the job table: which exist, which are shown at first, and how wide they are. Pure functions.
// The names are those of the search API. `curve:NAME` is added here, for a small picture of a metric.

import { capitalized, count, delta, duration, isNumeric, metric, parameter, sum, time } from '../../core/format.js';
import { spreadText } from '../../core/groups.js';
import { byImportance, kindOf, nameOf, splitColumn, STATISTICS } from '../../core/job.js';
import { direction } from '../../core/relevance.js';
import { labelsFor } from '../../core/labels.js';
import { byParamKind, paramKind } from '../../core/relevance.js';

export const [CHECK_WIDTH, NAME_WIDTH] = [32, 240];
export const TIMES = ['submitted', 'started', 'ended'];
const DERIVED = [...STATISTICS.flatMap((kind) => [kind, `${kind}_step`]), 'curve'];
export const KIND_TITLES = {
  metric: 'Metrics',
  ...Object.fromEntries(DERIVED.map((kind) => [kind, 'Metrics'])),
  param: 'Parameters',
  tag: 'Tags',
  field: '',
};
const FIELD_WIDTHS = {
  project: 112,
  state: 96,
  user: 72,
  node: 84,
  duration: 100,
  submitted: 108,
  started: 108,
  ended: 108,
  note: 140,
  command: 300,
  error: 300,
  id: 330,
};
const [DELTA_WIDTH, CELL_PADDING, GROUP_WIDTH, STATISTIC_WIDTH] = [68, 18, 380, 36];
/** The width of a digit in a wide font. It is only used until the table has measured its rows. */
const DIGIT_WIDTH = 8.5;
/** A longer text may be shortened, and gets spare room up to this width. */
const [WHOLE_LENGTH_MAX, TEXT_WIDTH_MAX] = [10, 320];
/** Outside of a project, a column that fewer of the jobs have is not shown at first. */
const FILLED_SHARE_MIN = 0.25;

export const isMetric = (column) => ['metric', ...STATISTICS].includes(kindOf(column));

/** Whether a cell is shortened to the part that differs from the others. */
export const isLabel = (column, cell) =>
  (kindOf(column) === 'param' || column === 'command') && typeof cell === 'string';

const isStep = (column) => kindOf(column).endsWith('_step');

/** With the `info` of a search, the title of a curve says which of its values is shown. */
export function titleOf(column, info) {
  const [kind, name] = splitColumn(column);
  if (isStep(column)) return `step of ${kind.split('_')[0]} ${name}`;
  const statistic = STATISTICS.includes(kind) ? kind : info?.summary;
  if (statistic && statistic !== 'mixed') return `${statistic} ${name}`;
  return { field: capitalized(name), curve: `${name} curve` }[kind] ?? name;
}

/** The text of a cell that has a value. */
export function textOf(column, cell) {
  if (column === 'duration') return duration(cell);
  if (TIMES.includes(column)) return time(cell);
  if (isStep(column)) return count(cell);
  return isMetric(column) ? metric(cell) : parameter(cell);
}

/** The widths that the numbers, their differences and the texts of a column need. `measure` gets a text. */
export function neededWidths(column, jobs, baseline, measure, groups = []) {
  const cells = kindOf(column) === 'tag' ? [] : jobs.map((job) => job[column]).filter((cell) => cell !== undefined);
  const numbers = cells.filter((cell) => typeof cell === 'number' || isNumeric(cell));
  const words = cells.filter((cell) => isLabel(column, cell) && cell.length <= WHOLE_LENGTH_MAX);
  const widest = (texts) => Math.ceil(Math.max(0, ...[...new Set(texts)].map(measure)));
  const differences = isMetric(column) ? numbers.map((cell) => cell - baseline?.[column]).filter(Boolean) : [];
  const summarized = groups.filter((group) => group.summaries?.[column]);
  const means = summarized.map((group) => group.summaries[column].mean);
  const spreads = summarized.map((group) => spreadText(group.summaries[column], group.rows));
  return {
    number: widest([...numbers, ...words, ...means].map((cell) => textOf(column, cell))),
    text: widest(cells.filter((cell) => isLabel(column, cell))),
    delta: widest([...differences.map(delta), ...spreads]) + CELL_PADDING / 2,
  };
}

function widthOf(column, info, hasBaseline) {
  if (hasBaseline && isMetric(column)) return widthOf(column, info) + DELTA_WIDTH;
  const ends = info?.min == null ? [] : [info.min, info.max].map((end) => textOf(column, end).length * DIGIT_WIDTH);
  const usual = { param: ends.length ? 80 : 104, curve: 104 }[kindOf(column)] ?? 84;
  const least = Math.ceil(Math.max(usual, ...ends.map((width) => width + CELL_PADDING)));
  return FIELD_WIDTHS[column] ?? Math.min(220, Math.max(least, titleOf(column, info).length * 7 + 30));
}

/** The name of a group has several parameters. */
const nameWidth = (width, isGrouped) => Math.min(isGrouped ? GROUP_WIDTH : NAME_WIDTH, width / 2);

/** All columns that can be chosen. `infos` is the description of the columns from a search. */
export function allColumns(infos) {
  const metrics = infos.filter((info) => isMetric(info.name) && info.min != null).map((info) => nameOf(info.name));
  const derived = metrics.flatMap((name) => DERIVED.map((kind) => `${kind}:${name}`));
  return [...Object.keys(FIELD_WIDTHS), ...infos.map((info) => info.name), ...derived];
}

/** The most common metrics, the most important first. */
export const mainMetrics = (infos) =>
  infos
    .map((info) => info.name)
    .filter(isMetric)
    .slice(0, 20)
    .sort(byImportance);

/** The parameters that differ between jobs, the well-known ones first. */
export const variedParams = (infos) =>
  infos
    .filter((info) => kindOf(info.name) === 'param' && info.varies)
    .map((info) => info.name)
    .sort(byParamKind)
    .slice(0, 20);

/**
 * The most useful columns that fit into `width` pixels. The metrics in `flat` get no curve. `variety` has the number of
 * different values of parameters.
 */
export function defaultColumns(
  all,
  width,
  { hasProject, hasBaseline, isGrouped, sort = [], flat = [], variety = {}, total = 0 } = {},
) {
  const isSorted = ({ name }) => name === sort[0]?.replace(/^-/, '');
  const isRare = (info) => !hasProject && info.jobs < FILLED_SHARE_MIN * total && !isSorted(info);
  const infos = all.filter((info) => !isRare(info));
  const ofKind = (kind) => infos.filter((info) => kindOf(info.name) === kind && !info.name.startsWith('tag:mlflow.'));
  const names = (list) => list.map((info) => info.name);
  const metrics = mainMetrics(infos);
  const matters = (info) => (info.varies || info.jobs === 1) && paramKind(info.name) !== 'Place';
  const byVariety = (one, other) => (variety[other.name] ?? 0) - (variety[one.name] ?? 0);
  const params = names(
    ofKind('param')
      .filter(matters)
      .sort((one, other) => other.varies - one.varies || byParamKind(one.name, other.name) || byVariety(one, other)),
  );
  const tags = names(ofKind('tag'));
  const changing = metrics.find((name) => !flat.includes(name));
  const [curve, project] = [changing && `curve:${nameOf(changing)}`, !hasProject && 'project'];
  const sorted = metrics.find((name) => isSorted({ name }));
  const results = [sorted, ...metrics.slice(0, isGrouped ? 3 : 1)];
  const first = ['submitted', 'duration', project, 'user', 'note', metrics[1], params[1], curve];
  const then = [params[2], tags[0], params[3], 'node', ...metrics.slice(2, 6), ...params.slice(4, 10), tags[1]];
  const chosen = new Set();
  let left = width - CHECK_WIDTH - nameWidth(width, isGrouped);
  function add(column) {
    if (!column || chosen.has(column)) return false;
    const info = infos.find((info) => info.name === column);
    const needed = widthOf(column, info, hasBaseline || isGrouped);
    if (needed > left) return false;
    left -= needed;
    chosen.add(column);
    return true;
  }
  results.forEach(add);
  // If `learning_rate` is too wide for a narrow table, `lr` may still fit.
  params.slice(0, 4).some(add);
  [...first, ...then].forEach(add);
  const order = [project, ...metrics, curve, ...params, ...tags, 'user', 'node', 'duration', 'submitted', 'note'];
  return order.filter((column) => chosen.has(column));
}

/** Describes each shown column, the name first. Pinned ones come next and have their distance `left` from the edge. */
export function layOut({
  shown,
  pinned,
  infos,
  width,
  hasBaseline,
  isGrouped,
  needed = () => ({ number: 0, delta: 0 }),
}) {
  const columns = shown
    .toSorted((one, other) => pinned.includes(other) - pinned.includes(one))
    .map((name) => {
      const info = infos.find((info) => info.name === name);
      const isNumber =
        isMetric(name) || isStep(name) || info?.min != null || name === 'duration' || TIMES.includes(name);
      const { number, delta, text = 0 } = needed(name);
      const deltaWidth = hasBaseline && isMetric(name) ? Math.max(DELTA_WIDTH, delta) : 0;
      const padding = CELL_PADDING + (info?.summary === 'mixed' ? STATISTIC_WIDTH : 0);
      return {
        name,
        info,
        isNumber,
        deltaWidth,
        textWidth: text + CELL_PADDING,
        width: Math.max(widthOf(name, info), number + padding) + deltaWidth,
      };
    });
  let rest = width - CHECK_WIDTH - sum(columns, (column) => column.width);
  for (const column of columns.toSorted((one, other) => one.textWidth - other.textWidth)) {
    const lacking = Math.min(column.textWidth, TEXT_WIDTH_MAX) - column.width;
    const added = Math.max(0, Math.min(lacking, rest - nameWidth(width, isGrouped)));
    column.width += added;
    rest -= added;
  }
  columns.unshift({ name: 'name', width: Math.max(rest, nameWidth(width, isGrouped)) });
  let left = CHECK_WIDTH;
  for (const column of columns.filter(({ name }) => name === 'name' || pinned.includes(name))) {
    column.left = left;
    left += column.width;
  }
  return columns;
}

/** Returns a function from each text of a column in these jobs to a label that fits, and that still tells it apart. */
export function labelsOf({ name, width, textWidth }, jobs, measure) {
  const texts = jobs.map((job) => job[name]).filter((cell) => isLabel(name, cell));
  if (textWidth <= width) return (text) => text;
  const letter = Math.max(...texts.map((text) => measure(`${text}…`) / (text.length + 1)));
  return labelsFor(texts, Math.floor((width - CELL_PADDING) / letter));
}

/** The best value of each metric with a declared goal. Its statistics have one if `jobs` are all rows. */
export function bestValues(infos, jobs = []) {
  const metrics = infos.filter(({ goal, varies }) => varies && goal);
  const counted = jobs.length > 1 ? jobs.filter((job) => !job.retracted) : [];
  const ofStatistics = ({ name, goal }) =>
    STATISTICS.map((kind) => `${kind}:${nameOf(name)}`).map((column) => {
      const values = counted.map((job) => job[column]).filter(Number.isFinite);
      return [column, values.length ? Math[goal < 0 ? 'min' : 'max'](...values) : undefined];
    });
  const statistics = metrics.flatMap(ofStatistics).filter(([, best]) => best !== undefined);
  return new Map([...metrics.map(({ name, goal, min, max }) => [name, goal < 0 ? min : max]), ...statistics]);
}

/** The same for the means of groups. */
export function bestMeans(groups, infos) {
  const goals = new Map(infos.map(({ name, goal }) => [name, goal]));
  const best = new Map();
  for (const [name, { mean }] of groups.length > 1
    ? groups.flatMap((group) => Object.entries(group.summaries ?? {}))
    : [])
    if (goals.get(name) && !((mean - best.get(name)) * goals.get(name) < 0)) best.set(name, mean);
  return best;
}

/** The order after a click on a column: the best or newest first, then the reverse, then none. */
export function nextSort(sort, column, keepsOthers) {
  const descends = (isMetric(column) && direction(column) >= 0) || column === 'duration' || TIMES.includes(column);
  const steps = descends ? [`-${column}`, column] : [column, `-${column}`];
  const next = steps[steps.findIndex((step) => sort.includes(step)) + 1];
  return [...sort.filter((key) => keepsOthers && !steps.includes(key)), next].filter(Boolean);
}
