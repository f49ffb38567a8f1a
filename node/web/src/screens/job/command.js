// Translates between a job and the command line: quoting for a POSIX shell, sizes and options. Pure functions.

import { bytes as sizeText, cpus, plural } from '../../core/format.js';

const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
const PART = /'([^']*)'|"((?:[^"\\]|\\.)*)"|\\(.)|([^\s'"\\]+)|(\s+)|./gs;

export const shellQuote = (word) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'\\''`)}'`);
export const joinWords = (words) => words.map(shellQuote).join(' ');

/** Splits a command into words. It understands quotes and backslashes, expands nothing, and refuses operators. */
export function splitWords(text) {
  const words = [];
  let isInWord = false;
  for (const [, single, double, escaped, plain, space] of text.trim().matchAll(PART)) {
    if (escaped === '\n') continue;
    const part = single ?? double?.replace(/\\(["\\$`])/g, '$1') ?? escaped ?? plain;
    if (!space && part === undefined) throw new Error('The command has a quote that is not closed.');
    const operator = space?.includes('\n') ? 'A second line' : plain?.match(/^\d?[<>]+|^&&?$|^\|\|?$|;$/)?.[0];
    if (operator) throw new Error(`${operator} needs a shell. Write the command as sh -c '…', or quote it.`);
    if (!space) words.push((isInWord ? words.pop() : '') + part);
    isInWord = !space;
  }
  return words;
}

/** Puts each field of a JSON object on its own line. Parsing it would turn `1.0` into `1` and round large numbers. */
export function indentJson(text) {
  let depth = 0;
  return text.replace(/"(?:[^"\\]|\\.)*"|\s+|[[\]{},:]/g, (token) => {
    if ('[{'.includes(token)) return ++depth === 1 ? `${token}\n  ` : token;
    if (']}'.includes(token)) return --depth === 0 ? `\n${token}` : token;
    return { ',': depth === 1 ? ',\n  ' : ', ', ':': ': ' }[token] ?? token.trim();
  });
}

/** A size without rounding, such as `1536MiB`. Empty for zero. */
export function exactSize(bytes) {
  const power = UNITS.findLastIndex((_, power) => bytes % 1024 ** power === 0);
  return bytes ? `${bytes / 1024 ** power}${UNITS[power]}` : '';
}

export function parseSize(text) {
  if (!text.trim()) return 0;
  const [, number, prefix = ' ', rest] =
    text
      .trim()
      .toUpperCase()
      .match(/^(\d+(?:\.\d+)?) ?(?:([KMGT])(IB|I|B)?|B)$/) ?? [];
  if (!number) throw new Error(`“${text}” is not a size. Write for example 16GiB.`);
  return Math.round(number * (rest === 'B' ? 1000 : 1024) ** ' KMGT'.indexOf(prefix));
}

export function requirements({ gpus, cpu_milli: milli, memory_bytes: memory, node_count: nodes }) {
  const each = [gpus && plural(gpus, 'GPU'), cpus(milli), memory && sizeText(memory)].filter(Boolean).join(', ');
  return nodes?.max > 1 ? `${each} on each of ${nodeCount(nodes)} nodes` : each;
}

const nodeCount = ({ min, max }) => (min === max ? `${min}` : `${min}:${max}`);

/** The options in a text, each as one word: `--timeout 3d` becomes `--timeout=3d`. */
export function optionWords(text) {
  const words = [];
  for (const word of splitWords(text)) {
    const isValue = !word.startsWith('--') && /^--[^=]+$/.test(words.at(-1));
    words.push(isValue ? `${words.pop()}=${word}` : word);
  }
  return words;
}
