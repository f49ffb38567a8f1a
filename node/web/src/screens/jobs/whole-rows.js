// Completes rows of the search for an export. The search cuts long texts, and has statistics only on request.

import { get, path } from '../../core/api.js';
import { flatten, parseExactly } from '../../core/json.js';
import { joinWords } from '../job/command.js';

/** @typedef {Record<string, any> & { id: string }} Row */

/** The search keeps this many characters, and adds an ellipsis. */
const CUT_LENGTH = 300;

/** @type {(cell: unknown) => boolean} */
const isCut = (cell) => typeof cell === 'string' && cell.length > CUT_LENGTH && cell.endsWith('…');

/** @param {Row} row */
async function restoreTexts(row) {
  const job = await get(path`/jobs/${row.id}`);
  const sources = [job.params ?? {}, parseExactly(job.params_json || '{}'), job.command_params ?? {}];
  const texts = [
    ...sources.flatMap((params) => flatten(params, 'param:')),
    ...flatten(job.tags ?? {}, 'tag:'),
    ...[joinWords(job.command), job.command.join(' ')].map((command) => ['command', command]),
    ['note', job.note],
  ];
  for (const [column, value] of texts.filter(([column]) => isCut(row[column]))) {
    const text = typeof value === 'string' ? value : JSON.stringify(value);
    if (isCut(row[column]) && text?.startsWith(row[column].slice(0, -1))) row[column] = text;
  }
}

/**
 * Everything that the jobs have logged, and the columns that the table shows.
 * @param {(columns: string[] | null) => Promise<Row[]>} load
 * @param {string[]} shown
 * @returns {Promise<Row[]>}
 */
export async function wholeRows(load, shown) {
  const rows = await load(null);
  const lacking = shown.filter((column) => !rows.some((row) => column in row));
  const more = new Map((lacking.length ? await load(lacking) : []).map((row) => [row.id, row]));
  const whole = rows.map((row) => ({ ...row, ...more.get(row.id) }));
  for (const row of whole.filter((row) => Object.values(row).some(isCut) && !row.experiment?.is_pipeline))
    await restoreTexts(row);
  return whole;
}
