// Finds the images that a job has saved at different steps. Pure functions.

export const isImage = (name) => /\.(png|jpe?g|gif|webp|bmp|svg)$/i.test(name);

/** MLflow's `log_image` puts a random id into each name, after the step and the time. */
const RANDOM_ID = /\w{8}(-\w{4}){3}-\w{12}/;

const patternOf = (name) => name.replace(RANDOM_ID, '').replace(/(?<![a-z])\d+|\d+(?=\.\w+$)/gi, '#');
const sortKey = (name) => name.replace(/\d+/g, (digits) => digits.padStart(20, '0'));

/** The images whose names differ from that of `current` only in numbers, in the order of these numbers. */
export function seriesOf(files, current) {
  if (!isImage(current.name)) return [];
  const pattern = patternOf(current.name);
  return files
    .filter((file) => file.source === current.source && patternOf(file.name) === pattern)
    .map((file) => [sortKey(file.name), file])
    .sort(([one], [other]) => (one < other ? -1 : 1))
    .map(([, file]) => file);
}
