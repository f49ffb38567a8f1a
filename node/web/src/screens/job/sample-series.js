// Finds the texts and tables of jobs that belong together over steps. Pure functions.

import { sortedByName } from '../../core/format.js';
import { allSeries, isSteppedText } from './image-series.js';

/**
 * @typedef {{job: string, id: string, name: string, url: string, src: string}} JobFile
 * @typedef {{job: string, step: number, file?: JobFile, text?: string, table?: string[][], isCut?: boolean}} Sample
 * @typedef {{job: string, key: string, count: number}} TextMetric
 * @typedef {{name: string, word: string, samples: Sample[], metrics: TextMetric[]}} SampleSeries
 */

/** The names that the values of TensorBoard, W&B, `log_text` and `log_table` get. */
const MEDIA = /^artifacts\/media\/(.+)\/step_(-?\d+)(_\d+)?\.(txt|csv|json|html)$/;
const ARTIFACT = /^artifacts\/.*\.(txt|md|[ct]sv|jsonl?)$/i;
const OF_MODEL = /(?<=\/.*\/)(MLmodel|[^/]*\.(safetensors|bin))$/;
const STEP_COLUMNS = ['step', 'global_step', 'iteration', 'epoch'];
/** A single text up to this length can be read in the list of metrics. */
const SHORT_LENGTH = 40;

/** @type {(files: JobFile[]) => JobFile[]} */
export function sampleFiles(files) {
  const models = [...new Set(files.filter(({ id }) => OF_MODEL.test(id)).map(({ id }) => id.replace(OF_MODEL, '')))];
  const isSaved = (id) => ARTIFACT.test(id) && !models.some((folder) => id.startsWith(folder));
  return files.filter(({ id }) => MEDIA.test(id) || isSteppedText(id) || isSaved(id));
}

/** @type {(job: {id: string, metrics?: object}) => TextMetric[]} */
export const textMetrics = ({ id, metrics = {} }) =>
  Object.entries(metrics)
    .filter(([, { last, count }]) => typeof last === 'string' && (count > 1 || last.length > SHORT_LENGTH))
    .map(([key, { count }]) => ({ job: id, key, count }));

/**
 * Those with steps come first.
 * @type {(files: JobFile[], metrics: TextMetric[]) => SampleSeries[]}
 */
export function sampleSeries(files, metrics) {
  const all = new Map();
  const named = (name, word = 'step') =>
    all.get(name) ?? all.set(name, { name, word, samples: [], metrics: [] }).get(name);
  for (const file of sortedByName(files)) {
    const [, name, step] = file.id.match(MEDIA) ?? [];
    if (name) named(name).samples.push({ job: file.job, step: Number(step), file });
  }
  for (const { name, word, images } of allSeries(files, ({ id }) => !MEDIA.test(id)))
    named(name, word).samples.push(...images.map((it) => ({ ...it, job: it.file.job })));
  for (const metric of metrics) named(metric.key).metrics.push(metric);
  return sortedByName([...all.values()]).sort((one, other) => !one.word - !other.word);
}

/**
 * MLflow's `log_table` appends to one table. It is split if a column has the steps, and a step has several rows or a
 * row has a text.
 * @type {(samples: Sample[]) => {word: string, samples: Sample[]}}
 */
export function splitBySteps(samples) {
  const hasSteps = (title, [titles, ...rows] = [[]]) =>
    rows.length > 0 && rows.every((row) => /^-?\d+(\.\d+)?$/.test(row[titles.indexOf(title)]));
  const word = STEP_COLUMNS.find((title) => samples.every(({ table }) => hasSteps(title, table)));
  if (!word) return { word: '', samples };
  const parts = samples.flatMap(({ table: [titles, ...rows], ...sample }) => {
    const byStep = Map.groupBy(rows, (row) => Number(row[titles.indexOf(word)]));
    return [...byStep].map(([step, rows]) => ({ ...sample, step, table: [titles, ...rows] }));
  });
  const isLog = parts.every(({ table }) => table.length === 2 && !table[1].some((cell) => isNaN(cell)));
  return isLog ? { word: '', samples } : { word, samples: parts };
}
