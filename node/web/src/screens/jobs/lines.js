// Maps the lines of the virtual table to rows of a search and to headings of groups. Pure functions.

/**
 * Returns the number of all lines, and the lines from `from` to before `to`. A line has its position `at`, and either
 * a `group` or the index `row`. A group for which `isClosed` is true has only its heading.
 */
export function linesOf({ total, groups, isClosed }, from, to) {
  const lines = [];
  let [length, row] = [0, 0];
  const add = (size, describe) => {
    for (let at = Math.max(from, length); at < Math.min(to, length + size); at++)
      lines.push({ at, ...describe(at - length) });
    length += size;
  };
  const addRows = (size) => add(size, (offset) => ({ row: row + offset }));
  // The node lists a limited number of groups. The rest is one group without `values`.
  const rest = total - groups.reduce((rows, group) => rows + group.rows, 0);
  if (!groups.length) addRows(total);
  for (const group of groups.length && rest ? [...groups, { rows: rest }] : groups) {
    add(1, () => ({ group }));
    if (!isClosed(group)) addRows(group.rows);
    row += group.rows;
  }
  return { length, lines };
}
