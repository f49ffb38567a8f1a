// What the node has said about the changes of this page. It is shown when an action is reported.

/** @type {Set<string>} */
const results = new Set();
/** @type {Set<string>} */
const warnings = new Set();

/**
 * @param {{ done?: string, warning?: string, warnings?: string[] } | null} answer
 * @param {Headers} headers
 */
export function noteMessages(answer, headers) {
  if (answer?.done) results.add(answer.done);
  for (const text of [answer?.warning, ...(answer?.warnings ?? []), headers.get('fnode-note')])
    if (text) warnings.add(text);
}

/** @returns {{ results: string[], warnings: string[] }} */
export function takeMessages() {
  const all = { results: [...results], warnings: [...warnings] };
  results.clear();
  warnings.clear();
  return all;
}
