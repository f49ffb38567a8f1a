// Turns the storage report and the state of a handover into sentences. Pure functions.

import { bytes, plural } from '../../core/format.js';

const have = ({ items }) => `${plural(items, 'item')} ${items === 1 ? 'has' : 'have'}`;

export const amount = (it) => `${plural(it.items, 'item')} (${bytes(it.bytes)})`;
export const copies = (number) => (number === 1 ? '1 copy' : `${number} copies`);
export const isChecking = (report) => report.nodes.some((node) => node.check.is_running);

export function headline({ risks, no_copy: none, too_few: few }) {
  if (none.items) return `${have(none)} no copy`;
  if (few.items) return `${have(few)} too few copies`;
  return risks.length ? `The storage has ${plural(risks.length, 'risk')}` : 'Everything is safe';
}

/** The time since which all reporting nodes have ended a check. 0 if one of them never has. */
export function lastCheck({ nodes }) {
  const times = nodes.filter((node) => node.has_reported).map((node) => node.check.ended_unix_ms);
  return times.length ? Math.min(...times) : 0;
}

/** The bytes that a node may still use, by its disk and its limit. */
export const room = (node) => Math.max(0, Math.min(node.free_bytes, (node.max_bytes ?? Infinity) - node.used_bytes));

/** What the cluster would be without a node, as pairs of the kind of a notice and its text. */
export function handoverNotes(
  name,
  { is_reachable: isReachable, copying, last_copies: last, too_few: few, no_copy: none },
  isDraining = true,
) {
  const notes = [
    copying.items && [
      'info',
      `Other nodes ${isDraining ? 'are still copying' : 'will first copy'} ${amount(copying)} from ${name}.`,
    ],
    last.items && ['failed', `Only ${name} has ${amount(last)}.`],
    none.items > last.items && ['failed', `Without ${name}, ${have(none)} no copy.`],
    few.items && ['warning', `Without ${name}, ${have(few)} too few copies.`],
  ].filter(Boolean);
  if (!notes.length) return [['info', `Everything has enough copies without ${name}.`]];
  return isReachable ? notes : [['warning', `${name} does not answer, so its files cannot be copied.`], ...notes];
}
