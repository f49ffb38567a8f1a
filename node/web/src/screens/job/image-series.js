// Finds the images that show the same thing at different steps, in one job or in several. Pure functions.

import { sortedByName } from '../../core/format.js';

export const isImage = (name) => /\.(png|jpe?g|gif|webp|bmp|svg)$/i.test(name);

/** @type {(name: string) => boolean} */
export const isSteppedText = (name) =>
  /(epoch|step|iter(ation)?|sample|completion|generation|prediction)s?[\W_]*\d+[^/]*\.(txt|md|[ct]sv|jsonl?)$/i.test(
    name,
  );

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
function split(file) {
  const logged = file.name.match(LOGGED);
  if (logged) {
    const title = file.name.slice(0, logged.index).replace(/^images\//, '');
    return { file, title: title.replaceAll('#', '/'), texts: [`${title} step `, ''], numbers: [logged[1]] };
  }
  const parts = file.name.replace(/_[\da-f]{20}(?=\.\w+$)/, '').split(/(\d+)/);
  return { file, texts: parts.filter((_, at) => at % 2 === 0), numbers: parts.filter((_, at) => at % 2) };
}

/** The series among images whose names differ only in numbers. */
function seriesAmong(alike) {
  const [{ title, texts, numbers }] = alike;
  const places = [...numbers.keys()];
  const countBy = (some) => new Set(alike.map((it) => [it.file.job, ...some.map((at) => it.numbers[at])].join())).size;
  const same = places.filter((at) => alike.every((it) => it.numbers[at] === numbers[at]));
  const jobs = countBy([]);
  const varied = places.filter((at) => !same.includes(at) && countBy([at]) > jobs);
  const isStep = (at) => STEP_WORD.test(texts[at]);
  const step = varied.find(isStep) ?? places.find(isStep) ?? varied[0];
  // A number belongs to the name if it is in a folder above the step, or tells the images of one step apart. A loss
  // or a time does not.
  const kept = varied.filter((at) => texts.slice(at + 1, step + 1).some((text) => text.includes('/')));
  for (const at of varied) if (at !== step && countBy([step, ...kept, at]) > countBy([step, ...kept])) kept.push(at);
  const isShown = (at) => kept.includes(at) || (same.includes(at) && at !== step);
  const nameOf = (it) => texts.map((text, at) => text + (isShown(at) ? it.numbers[at] : at in numbers ? '*' : ''));
  const word = texts[step]?.match(STEP_WORD)?.[1] ?? texts[step]?.match(/([a-z]+)[\W_]*$/i)?.[1] ?? 'number';
  return [...Map.groupBy(alike, (it) => title ?? nameOf(it).join(''))].map(([name, images]) => ({
    name,
    word: step === undefined ? '' : word.toLowerCase(),
    images: images
      .map((it) => ({ file: it.file, step: Number(it.numbers[step] ?? 0) }))
      .sort((a, b) => a.step - b.step),
  }));
}

/**
 * Each series has a `name`, the `word` for its steps, and its `images` as `{ file, step }` in their order. The step is
 * the number after a word such as `epoch`, or else the first number that differs within the `job` of a file. Without
 * one, the word is empty.
 */
export function allSeries(files, isWanted = (file) => isImage(file.name)) {
  const images = files.filter(isWanted).map(split);
  return sortedByName([...Map.groupBy(images, (it) => it.texts.join('0')).values()].flatMap(seriesAmong));
}

/** The series of `current`, as images with a `label` such as `epoch 5`. */
export function seriesOf(files, current) {
  const isAlike = [isImage, isSteppedText].find((test) => test(current.name));
  if (!isAlike) return [];
  const all = allSeries(files, (file) => file.source === current.source && isAlike(file.name));
  const { word, images } = all.find(({ images }) => images.some(({ file }) => file === current));
  return images.map(({ file, step }) => ({ file, label: `${word} ${step}` }));
}

/** At most `count` items at even distances. The first and the last are among them. */
export function spread(items, count) {
  if (items.length <= count) return items;
  return Array.from({ length: count }, (_, at) => items[Math.round((at * (items.length - 1)) / (count - 1))]);
}
