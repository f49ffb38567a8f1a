// Finds the files, lines and words in which two versions of a directory differ. Pure functions.

import { diffArrays } from '../../vendor/diff.js';
import { sortedByName } from '../../core/format.js';

/** Number of equal lines around a change. */
const CONTEXT = 3;
/** The search for the shortest difference takes quadratic time. Beyond these, everything counts as replaced. */
const [LINE_EDITS_MAX, WORD_EDITS_MAX] = [2000, 40];

const same = (one, other) => one.content === other.content && one.target === other.target;

/** Each change has a `name`, a `kind`, and the entries `before` and `after` of two lists of the node, if they exist. */
export function changedFiles(...lists) {
  const [old, now] = lists.map((files) => files.filter((file) => file.content || file.target));
  const [olds, news] = [old, now].map((files) => new Map(files.map((file) => [file.path, file])));
  const gone = Map.groupBy(
    old.filter((file) => !news.has(file.path)),
    (file) => file.content,
  );
  const changes = now.flatMap((after) => {
    const before = olds.get(after.path) ?? (after.size_bytes ? gone.get(after.content)?.shift() : undefined);
    const kind = kindOf(before, after);
    return kind ? [{ name: after.path, kind, before, after }] : [];
  });
  const removed = [...gone.values()].flat().map((before) => ({ name: before.path, kind: 'removed', before }));
  return sortedByName([...changes, ...removed]);
}

function kindOf(before, after) {
  if (!before) return 'added';
  if (before.path !== after.path) return 'renamed';
  if (!same(before, after)) return 'changed';
  return before.executable !== after.executable && (after.executable ? 'now executable' : 'no longer executable');
}

/** A notebook is compared by the sources of its cells, because its outputs change with each run. */
export function sourceOf(name, text) {
  if (!name.endsWith('.ipynb')) return text;
  try {
    const cell = ({ cell_type: kind, source }) => `# %% ${kind}\n${[source].flat().join('')}\n`;
    return JSON.parse(text).cells.map(cell).join('');
  } catch {
    return text;
  }
}

function diff(before, after, maxEditLength) {
  const replaced = [
    { removed: true, value: before },
    { added: true, value: after },
  ];
  return diffArrays(before, after, { maxEditLength }) ?? replaced;
}

/** All lines of both texts as `{ kind, text, before, after }`, with their numbers. Changed ones may have `words`. */
export function changedLines(...texts) {
  const [old, now] = texts.map((text) => text.match(/[^\n]*\n|[^\n]+/g) ?? []);
  let [before, after] = [0, 0];
  const blocks = diff(old, now, LINE_EDITS_MAX).map(({ added, removed, value }) =>
    value.map((text) => ({
      kind: added ? 'added' : removed ? 'removed' : 'same',
      text,
      before: added ? undefined : ++before,
      after: removed ? undefined : ++after,
    })),
  );
  blocks.forEach((lines, at) => {
    const next = blocks[at + 1];
    if (lines[0]?.kind === 'removed' && next?.[0]?.kind === 'added')
      lines.slice(0, next.length).forEach((line, row) => markWords(line, next[row]));
  });
  return blocks.flat();
}

/** Gives two lines their `words` as `{ text, isChanged }`, if they have much in common. */
function markWords(removed, added) {
  const [old, now] = [removed, added].map(({ text }) => text.match(/[\p{L}\p{N}_.]+|[^]/gu));
  const parts = diff(old, now, WORD_EDITS_MAX).map((part) => ({ ...part, text: part.value.join('') }));
  const common = parts.filter((part) => !part.added && !part.removed).map(({ text }) => text.trim());
  if (common.join('').length * 4 < Math.min(removed.text.trim().length, added.text.trim().length)) return;
  const word = (part) => ({ text: part.text, isChanged: Boolean(part.added || part.removed) });
  removed.words = parts.filter((part) => !part.added).map(word);
  added.words = parts.filter((part) => !part.removed).map(word);
}

/** Replaces equal lines far from a change by `{ start, hidden }`, unless their `start` is among `opened`. */
export function folded(lines, opened = []) {
  const isNear = (at) => lines.slice(Math.max(0, at - CONTEXT), at + CONTEXT + 1).some(({ kind }) => kind !== 'same');
  const rows = [];
  lines.forEach((line, at) => {
    if (isNear(at)) rows.push(line);
    else if (rows.at(-1)?.hidden) rows.at(-1).hidden.push(line);
    else rows.push({ start: at, hidden: [line] });
  });
  return rows.flatMap((row) => (row.hidden?.length === 1 || opened.includes(row.start) ? row.hidden : [row]));
}
