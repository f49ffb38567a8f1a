// Lets the browser save a file that the page has made.

import { writeCsv } from '../core/csv.js';

export function saveFile(download, text, type) {
  const href = URL.createObjectURL(new Blob([text], { type }));
  Object.assign(document.createElement('a'), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

export const saveCsv = (download, lines) => saveFile(download, writeCsv(lines), 'text/csv');
