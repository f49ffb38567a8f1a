// Finds parameters that a command contradicts. A job would record them, although its program gets other values. Pure
// functions.

import { flatten, isObject, parseExactly } from '../../core/json.js';

/** A word of a command, of a script in it, or of JSON in it, and the sign that makes it a name. */
const TOKEN = /([^\s=,:'"{}[\];()]+)(=|":)?/g;
const PYTHON_WORDS = new Map(Object.entries({ True: 'true', False: 'false', None: 'null' }));

/** Equal values get equal texts, such as `1e-3` and `0.001`, or `None` and `null`. */
function normal(word) {
  if (/^-?\d+$/.test(word) || Number.isNaN(Number(word))) return PYTHON_WORDS.get(word) ?? word;
  return String(Number(word));
}

const asName = (text) => text.replaceAll('-', '_').toLowerCase();

function tokensOf(text) {
  return [...text.matchAll(TOKEN)].map(([, word, sign]) => {
    const isOption = /^-+[a-z]/i.test(word);
    return { text: normal(word), name: (sign || isOption) && asName(word.replace(/^[-+]+/, '')) };
  });
}

const wordsOf = (item) => tokensOf(typeof item === 'string' ? item : JSON.stringify(item)).map((token) => token.text);
const standsAt = (tokens, at, words) => words.every((word, index) => tokens[at + index]?.text === word);

function contains(tokens, item) {
  const words = wordsOf(item);
  return words.length > 0 && tokens.some((_, at) => standsAt(tokens, at, words));
}

/** Whether the command gives this value to the option with this name. `undefined` if it has no such option. */
function agrees(tokens, name, item) {
  const at = tokens.findLastIndex((token) => token.name === asName(name));
  if (at < 0) return undefined;
  const isFlag = !['true', 'false', '0', '1'].includes(tokens[at + 1]?.text);
  return (item === true && isFlag) || standsAt(tokens, at + 1, wordsOf(item));
}

function read({ command, params }) {
  const object = parseExactly(params.trim() || '{}');
  return [tokensOf(command.join(' ')), new Map(isObject(object) ? flatten(object) : [])];
}

/** The names of the parameters that differ from the command after an edit. Both sides are `{ command, params }`. */
export function disagreements(before, after) {
  const [[oldTokens, old], [tokens, edited]] = [read(before), read(after)];
  const wasInCommand = (name) => agrees(oldTokens, name, old.get(name)) ?? contains(oldTokens, old.get(name));
  const passesAll = old.size > 0 && [...old.keys()].every(wasInCommand);
  return [...edited.keys()].filter((name) => {
    const item = edited.get(name);
    const byName = agrees(tokens, name, item);
    if (byName !== undefined) return !byName;
    // The command may have the value under another name, or without one.
    const isExpected = old.has(name) ? wasInCommand(name) : passesAll;
    return isExpected && item !== false && (agrees(oldTokens, name, item) !== undefined || !contains(tokens, item));
  });
}
