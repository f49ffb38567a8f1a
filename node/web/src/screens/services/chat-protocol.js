// OpenAI's protocol for chats: the code of a call, and the pieces of an answer. Pure functions.

import { parse } from './request.js';

/** @typedef {{model: string, messages: {role: string, content: string}[]}} ChatRequest */

/** @type {(url: string, request: ChatRequest) => string} */
export function curlCall(url, request) {
  const body = JSON.stringify(request).replaceAll("'", "'\\''");
  const headers = ['Authorization: Bearer ${FNODE_TOKEN:-none}', 'Content-Type: application/json'];
  return [`curl ${url}/chat/completions`, ...headers.map((it) => `-H "${it}"`), `-d '${body}'`].join(' \\\n  ');
}

/** @type {(url: string, request: ChatRequest) => string} */
export function pythonCall(url, { messages, ...options }) {
  return [
    'import os\nfrom openai import OpenAI\n',
    `client = OpenAI(\n    base_url="${url}",\n    api_key=os.environ.get("FNODE_TOKEN", "none"),\n)`,
    'answer = client.chat.completions.create(',
    ...Object.entries(options).map(([name, value]) => `    ${name}=${JSON.stringify(value)},`),
    '    messages=[',
    ...messages.map(({ role, content }) => `        {"role": "${role}", "content": ${JSON.stringify(content)}},`),
    '    ],\n)\nprint(answer.choices[0].message.content)',
  ].join('\n');
}

/** @type {(text: string) => string} */
export function errorOf(text) {
  const { error, detail } = parse(text) ?? {};
  return [error?.message, error, detail, text].find((it) => typeof it === 'string').slice(0, 1000);
}

/** @type {(text: string) => {content: string, reasoning: string, finish?: string}} */
function pieceOf(text) {
  const data = text.trim() === '[DONE]' ? { choices: [{ finish_reason: 'stop' }] } : parse(text);
  if (!data || data.error) throw new Error(errorOf(text) || 'The answer is empty.');
  const { message, delta = message, finish_reason: finish } = data.choices?.[0] ?? {};
  return { content: delta?.content ?? '', reasoning: delta?.reasoning_content ?? delta?.reasoning ?? '', finish };
}

/**
 * Yields the pieces of server-sent events, or the one piece of a server that does not stream.
 * @param {ReadableStream<Uint8Array>} body
 */
export async function* piecesOf(body) {
  const reader = body.pipeThrough(new TextDecoderStream()).getReader();
  let [rest, plain, isStream, isDone] = ['', '', false, false];
  while (!isDone) {
    const { done, value = '\n' } = await reader.read();
    const lines = (rest + value).split('\n');
    [rest, isDone] = [lines.pop(), done];
    for (const line of lines) {
      isStream ||= line.startsWith('data:');
      if (/^data:\s*\S/.test(line)) yield pieceOf(line.slice('data:'.length));
      else if (!isStream) plain += line;
    }
  }
  if (!isStream) yield { ...pieceOf(plain), finish: pieceOf(plain).finish ?? 'stop' };
}
