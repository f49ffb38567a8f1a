// Turns the form of a service into a request, into code for other clients, and reads the response. Pure functions.

import { isObject, parseExactly } from '../../core/json.js';
import { shellQuote } from '../job/command.js';

const SCORES_MAX = 8;

export function parse(text) {
  try {
    return parseExactly(text);
  } catch {
    return undefined;
  }
}

export const isText = ({ annotation, example }) => annotation === 'str' || (!annotation && typeof example === 'string');

export function exampleText(parameter) {
  const { example } = parameter;
  return example == null ? '' : isText(parameter) ? String(example) : JSON.stringify(example);
}

/** The JSON of the arguments. It keeps what was typed, because parsing would turn `1.0` into `1`. */
export function bodyOf(parameters, textOf) {
  const fields = parameters.flatMap((parameter) => {
    const text = textOf(parameter);
    if (!text.trim()) return [];
    // What begins like a list or an object is sent as it is, so that a typing error is reported as one.
    const isJson = !isText(parameter) && (parse(text) !== undefined || /^\s*[[{]/.test(text));
    return [`${JSON.stringify(parameter.name)}: ${isJson ? text.trim() : JSON.stringify(text)}`];
  });
  return `{${fields.join(', ')}}`;
}

export function curlCode({ url, body, revision }) {
  const parts = [
    `curl ${shellQuote(url)}`,
    revision && `-H 'fnode-revision: ${revision}'`,
    body && "-H 'content-type: application/json'",
    body && `-d ${shellQuote(body)}`,
  ];
  return parts.filter(Boolean).join(' \\\n  ');
}

export function pythonCode({ url, body, revision }) {
  const words = { true: 'True', false: 'False', null: 'None' };
  const literal = body.replace(/"(?:[^"\\]|\\.)*"|true|false|null/g, (token) => words[token] ?? token);
  const parts = [
    JSON.stringify(url),
    body && `json=${literal}`,
    revision && `headers={"fnode-revision": "${revision}"}`,
  ];
  const lines = parts.filter(Boolean).map((part) => `    ${part},\n`);
  return `import requests\n\nresponse = requests.${body ? 'post' : 'get'}(\n${lines.join('')})\nprint(response.text)`;
}

/** Pairs of label and probability, the largest first, if the response or one of its fields is a table of them. */
export function scoresOf(response) {
  if (!isObject(response)) return null;
  const isShare = (item) => typeof item === 'number' && item >= 0 && item <= 1;
  const isTable = (item) => {
    const all = isObject(item) ? Object.values(item) : [];
    const total = all.reduce((one, other) => one + other, 0);
    return all.length > 1 && all.every(isShare) && total > 0.5 && total < 1.01;
  };
  const table = [response, ...Object.values(response)].find(isTable);
  if (!table) return null;
  return Object.entries(table)
    .sort(([, one], [, other]) => other - one)
    .slice(0, SCORES_MAX);
}

/** Indents a JSON text without changing its numbers. A list of plain values stays on one line. */
export function indented(text) {
  if (parse(text) === undefined) return text;
  let depth = 0;
  const newLine = () => `\n${'  '.repeat(Math.min(depth, 20))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\[[^[\]{}"]*\]|\{\s*\}|\s+|[[\]{},:]/g, (token) => {
    if (token.length > 1 && token[0] === '[') return token.replace(/\s+/g, '').replaceAll(',', ', ');
    if (token === '[' || token === '{') return (depth++, token + newLine());
    if (token === ']' || token === '}') return (depth--, newLine() + token);
    return { ',': `,${newLine()}`, ':': ': ' }[token] ?? token.trim();
  });
}
