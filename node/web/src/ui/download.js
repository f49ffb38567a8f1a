// Lets the browser save a file that the page has made.

import { writeCsv } from '../core/csv.js';

export function saveFile(download, text, type) {
  const href = URL.createObjectURL(new Blob([text], { type }));
  Object.assign(document.createElement('a'), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}

/** Without a byte order mark, Excel reads only ASCII correctly. */
export function saveCsv(download, lines) {
  const text = writeCsv(lines);
  saveFile(download, /\P{ASCII}/u.test(text) ? `\uFEFF${text}` : text, 'text/csv');
}
