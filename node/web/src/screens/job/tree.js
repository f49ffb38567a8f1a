// Arranges files in folders. Pure functions.

import { sortedByName, sum } from '../../core/format.js';

/**
 * The content of the folder `path`, which is empty or ends with a slash: its folders first, then its `files`. A folder
 * that has nothing but one folder is joined with it.
 */
export function entriesOf(files, path = '') {
  const groups = Map.groupBy(files, ({ name }) => name.slice(0, name.indexOf('/', path.length) + 1));
  const folders = [...groups]
    .filter(([start]) => start)
    .map(([start, inside]) => {
      const whole = deepest(start, inside);
      return { path: whole, name: whole.slice(path.length, -1), files: inside, size: sum(inside, (it) => it.size) };
    });
  const own = (groups.get('') ?? []).map((file) => ({ file, name: file.name.slice(path.length) }));
  return [...sortedByName(folders), ...own];
}

function deepest(path, files) {
  const next = files[0].name.slice(0, files[0].name.indexOf('/', path.length) + 1);
  return next && files.every(({ name }) => name.startsWith(next)) ? deepest(next, files) : path;
}
