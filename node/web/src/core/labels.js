// Shortens texts so that they can still be told apart. Pure functions.

import { isNumeric } from './format.js';

const NUMBER = /\d[\d.,]*\d(e[-+]?\d+)?|\de[-+]?\d+/gi;

/** Moves a start back and an end forward if they are inside a number, because `8.85` is not `8.85e-5`. */
function aroundNumbers(text, from, to) {
  const numbers = [...text.matchAll(NUMBER)].map((found) => [found.index, found.index + found[0].length]);
  const around = (at) => numbers.find(([start, end]) => start < at && at < end) ?? [at, at];
  return [around(from)[0], around(to)[1]];
}

function cutInMiddle(text, length) {
  if (text.length <= length || isNumeric(text)) return text;
  const head = Math.floor((length - 1) * 0.4);
  const [tailStart, headEnd] = aroundNumbers(text, text.length + head + 1 - length, head);
  return headEnd < tailStart ? `${text.slice(0, headEnd)}…${text.slice(tailStart)}` : text;
}

/** Replaces the words that all texts have, such as `python train.py`. An option stays with its value. */
function withoutCommonWords(texts) {
  const lists = texts.map((text) => text.match(/-\S+ [^-\s]\S*|\S+/g) ?? []);
  const common = new Set(lists[0]?.filter((word) => lists.every((words) => words.includes(word))));
  const shorten = (words) => words.map((word) => (common.has(word) ? '…' : word)).join(' ');
  const short = lists.map((words) => shorten(words).replace(/…( …)+/g, '…'));
  const isUseful = new Set(short).size === new Set(texts).size;
  return short.map((text, at) => (isUseful && text !== '…' ? text : texts[at]));
}

/** Returns a function from each of `all` to a label. Only numbers, and labels that would be equal, exceed `length`. */
export function labelsFor(all, length) {
  const texts = [...new Set(all)];
  const parts = texts.some((text) => text.length > length) ? withoutCommonWords(texts) : texts;
  const cuts = parts.map((part) => cutInMiddle(part, length));
  function shorten(part, at) {
    const rivals = parts.filter((_, other) => cuts[other] === cuts[at]);
    if (rivals.length === 1) return cuts[at];
    let same = 0;
    while (same < part.length && rivals.every((rival) => rival[same] === part[same])) same++;
    const from = Math.max(0, same - Math.floor(length / 3));
    const [start, end] = aroundNumbers(part, from, from + length - 2);
    return `${start ? '…' : ''}${part.slice(start, end)}${end < part.length ? '…' : ''}`;
  }
  const short = parts.map(shorten);
  const isUnique = (label) => short.indexOf(label) === short.lastIndexOf(label);
  const labels = new Map(texts.map((text, at) => [text, isUnique(short[at]) ? short[at] : parts[at]]));
  return (text) => labels.get(text);
}
