// Finds the images that a job has saved at different steps. Pure functions.

import { sortedByName } from '../../core/format.js';

export const isImage = (name) => /\.(png|jpe?g|gif|webp|bmp|svg)$/i.test(name);

/** MLflow's `log_image` adds the step, the time and a random id to the key, and also saves a thumbnail. */
const LOGGED = /[%+]step[%+](\d+)[%+]timestamp[%+]\d+[%+][\w-]+(?=\.\w+$)/;
const THUMBNAIL = /[%+]compressed\.webp$/;
const STEP_WORD = /(epoch|step|iter(ation)?|round|(?<![a-z])(ep?|it))[\W_]*$/i;

export const shownName = (name) => name.replace(LOGGED, ' step $1');

export function withoutThumbnails(files, nameOf) {
  const names = new Set(files.map(nameOf));
  return files.filter((file) => !THUMBNAIL.test(nameOf(file)) || !names.has(nameOf(file).replace(THUMBNAIL, '.png')));
}

/** Splits a name into its numbers and the texts before them. The hash in a name of W&B is neither. */
function split(name) {
  const parts = shownName(name)
    .replace(/_[\da-f]{20}(?=\.\w+$)/, '')
    .split(/(\d+)/);
  return { texts: parts.filter((_, at) => at % 2 === 0), numbers: parts.filter((_, at) => at % 2).map(Number) };
}

/**
 * The images that show the same as `current` at all steps, in their order, each with a `label` such as `epoch 5`. The
 * step is the number after a word such as `epoch`, or else the first number that differs.
 */
export function seriesOf(files, current) {
  if (!isImage(current.name)) return [];
  const { texts, numbers } = split(current.name);
  const alike = sortedByName(files)
    .map((file) => ({ file, ...split(file.name) }))
    .filter((other) => other.file.source === current.source && other.texts.join('0') === texts.join('0'));
  const varied = [...numbers.keys()].filter((at) => alike.some((other) => other.numbers[at] !== numbers[at]));
  const step = varied.find((at) => STEP_WORD.test(texts[at])) ?? varied[0] ?? numbers.length - 1;
  const same = alike.filter((other) => varied.every((at) => at === step || other.numbers[at] === numbers[at]));
  // The other numbers may change with each step, as in `epoch5_loss0.31.png`.
  const word = texts[step]?.match(STEP_WORD)?.[1] ?? texts[step]?.match(/([a-z]+)[\W_]*$/i)?.[1] ?? 'number';
  return (same.length > 1 ? same : alike)
    .sort((one, other) => one.numbers[step] - other.numbers[step])
    .map((other) => ({ file: other.file, label: `${word} ${other.numbers[step]}` }));
}
