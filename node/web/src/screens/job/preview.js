// Shows the content of a file of a job. The content is not trusted, so HTML runs in a sandbox without an origin.

import { html, useMemo, useState } from '../../vendor/preact.js';
import { API, readBytes } from '../../core/api.js';
import { readCsv } from '../../core/csv.js';
import { count, isNumeric } from '../../core/format.js';
import { isObject, parseExactly } from '../../core/json.js';
import { useQuery } from '../../core/live.js';
import { loadStyle } from '../../core/theme.js';
import { Empty, Pending, Table } from '../../ui/basics.js';
import { isImage } from './image-series.js';

const [TEXT_BYTES_MAX, LINES_MAX, ROWS_MAX, COLUMNS_MAX] = [256 << 10, 5000, 500, 100];
/** The node fetches the whole file from its peer first, so a click must not start that for a large checkpoint. */
const FILE_BYTES_MAX = 64 << 20;
/** A column with a longer text wraps. */
const WORD_LENGTH = 16;
const IMAGE_SIZE_MIN = 384;
const DIFF_STYLES = [
  [/^(diff |index |--- |\+\+\+ |@@)/, 'faint'],
  [/^\+/, 'added'],
  [/^-/, 'removed'],
];

const none = (why) => html`<${Empty} title="There is no preview"><p>${why} You can download it.</p><//>`;

/** A small image, such as a sample of 32 by 32 pixels, is enlarged by a whole factor. */
function enlarge({ target: image }) {
  const factor = Math.floor(IMAGE_SIZE_MIN / Math.max(image.naturalWidth, image.naturalHeight));
  const isSmall = factor > 1 && image.naturalWidth > 0;
  image.style.width = isSmall ? `${factor * image.naturalWidth}px` : '';
  image.style.imageRendering = isSmall ? 'pixelated' : '';
}

export function Preview({ name, url, size, content }) {
  // A running job can replace a file. The content id makes the browser load it again.
  const src = `${API}${url}?v=${content}`;
  if (size > FILE_BYTES_MAX) return none('The file is too large.');
  if (isImage(name)) return html`<img src=${src} alt=${name} onLoad=${enlarge} />`;
  if (/\.(wav|mp3|ogg|flac)$/i.test(name)) return html`<audio src=${src} controls />`;
  if (/\.mp4$/i.test(name)) return html`<video src=${src} controls />`;
  if (/\.html?$/i.test(name)) return html`<iframe sandbox="allow-scripts" src=${src} title=${name} />`;
  return html`<${/\.ipynb$/i.test(name) ? NotebookPreview : TextPreview} ...${{ name, url, content }} />`;
}

function NotebookPreview(file) {
  const load = (signal) =>
    Promise.all([import('./notebook.js'), readBytes(file.url, FILE_BYTES_MAX, signal), loadStyle('markdown')]);
  const { data, error } = useQuery(['notebook', file.url, file.content], load);
  const notebook = useMemo(() => data?.[0].renderNotebook(new TextDecoder().decode(data[1].bytes)), [data]);
  if (!data) return html`<${Pending} error=${error} />`;
  return notebook ?? html`<${TextPreview} ...${file} />`;
}

function TextPreview({ name, url, content }) {
  const { data, error } = useQuery([url, content], (signal) => readBytes(url, TEXT_BYTES_MAX, signal));
  return useMemo(() => data && renderText(name, data), [data]) ?? html`<${Pending} error=${error} />`;
}

/** The titles and rows of a CSV file, of JSON records, or of MLflow's `log_table`. `null` for other files. */
export function readTable(name, text) {
  if (/\.[ct]sv$/i.test(name)) return readCsv(text, /csv$/i.test(name) ? ',' : '\t');
  if (!/\.jsonl?$/i.test(name)) return null;
  try {
    const parsed = /l$/i.test(name) ? text.trim().split('\n').map(parseExactly) : parseExactly(text);
    const records = parsed.length > 0 && parsed.every(isObject) && parsed;
    const columns = records ? [...new Set(records.flatMap(Object.keys))].slice(0, COLUMNS_MAX + 1) : parsed.columns;
    const data = records ? records.map((record) => columns.map((title) => record[title] ?? '')) : parsed.data;
    return [columns, ...data].map((row) => row.map((cell) => (typeof cell === 'string' ? cell : JSON.stringify(cell))));
  } catch {
    return null;
  }
}

/** @param {{table: string[][], cell?: (text?: string) => unknown}} props */
export function DataTable({ table: [titles, ...all], cell = (text) => text }) {
  const [limit, setLimit] = useState(ROWS_MAX);
  const rows = all.slice(0, limit);
  function styleOf(at) {
    if (rows.every((row) => !row[at] || isNumeric(row[at]))) return 'data number';
    return rows.some((row) => row[at]?.length > WORD_LENGTH || row[at]?.includes('\n')) ? 'data prose' : 'data';
  }
  const columns = titles.slice(0, COLUMNS_MAX).map((title, at) => [title, (row) => cell(row[at]), styleOf(at)]);
  const more = `Show more rows (${count(all.length - limit)} left)`;
  return html`
    ${titles.length > COLUMNS_MAX && html`<p class="hint">These are the first ${COLUMNS_MAX} columns.</p>`}
    <${Table} columns=${columns} rows=${rows} />
    ${all.length > limit && html`<button class="link hint" onClick=${() => setLimit(2 * limit)}>${more}</button>`}
  `;
}

function renderText(name, { bytes, isCut }) {
  if (bytes.includes(0)) return none('The file is not text.');
  const text = new TextDecoder().decode(bytes);
  const hint = (isLong) => (isCut || isLong) && html`<p class="hint">This is only the beginning of the file.</p>`;
  const table = readTable(name, text);
  if (table) return html`${hint(false)}<${DataTable} table=${table} />`;
  const [lines, isDiff] = [text.replace(/\n$/, '').split('\n'), /\.(diff|patch)$/i.test(name)];
  const styleOf = (line) => (isDiff ? DIFF_STYLES.find(([pattern]) => pattern.test(line))?.[1] : 'numbered');
  return html`
    ${hint(lines.length > LINES_MAX)}
    <pre class="source">
${lines.slice(0, LINES_MAX).map((line) => html`<div class=${styleOf(line)}>${line}</div>`)}</pre>
  `;
}
