// Writes and reads tables in the format of RFC 4180. Pure functions.

function cell(value) {
  if (typeof value !== 'string') return String(value?.f ?? value ?? '');
  // A spreadsheet would run such a text as a formula.
  const text = /^[=+\-@\t\r]/.test(value) ? `'${value}` : value;
  return /[",\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

export const writeCsv = (rows) => rows.map((row) => `${row.map(cell).join()}\r\n`).join('');

export function readCsv(text, separator = ',') {
  const field = new RegExp(`(?:"((?:[^"]|"")*)"|([^${separator}\\r\\n]*))(${separator}|\\r\\n?|\\n|$)`, 'gy');
  const rows = [[]];
  for (const [, quoted, plain, end] of text.replace(/\r?\n$/, '').matchAll(field)) {
    rows.at(-1).push(plain ?? quoted.replaceAll('""', '"'));
    if (!end) break;
    if (end !== separator) rows.push([]);
  }
  return rows;
}
