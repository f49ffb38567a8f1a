// Lets the browser save a file that the page has made.

import { writeCsv } from '../core/csv.js';

export function saveCsv(download, lines) {
  const href = URL.createObjectURL(new Blob([writeCsv(lines)], { type: 'text/csv' }));
  Object.assign(document.createElement('a'), { href, download }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
