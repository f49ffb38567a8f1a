// The texts and tables of one job or of several, with a slider over their steps.

import { html, useMemo, useState } from '../../vendor/preact.js';
import { API, get, path, readBytes } from '../../core/api.js';
import { count } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { jobHref, param, setParams } from '../../core/route.js';
import { classes, ErrorNotice, Pending, Section, Segments, Select } from '../../ui/basics.js';
import { isImage, spread } from './image-series.js';
import { DataTable, readTable } from './preview.js';
import { sampleSeries, splitBySteps } from './sample-series.js';
import { useSteps, VIEWS } from './steps.js';

/**
 * @typedef {import('./sample-series.js').Sample} Sample
 * @typedef {import('./sample-series.js').SampleSeries} SampleSeries
 * @typedef {{id: string, label?: unknown}} Column
 */

const [BYTES_MAX, TEXT_LENGTH_MAX, POINTS_MAX] = [16 << 20, 100_000, 5000];
/** The node cuts the text of a metric to 1,024 bytes, at the end of a character. */
const CUT_BYTES = 1021;
const [STRIP_LENGTH, SAMPLES_STEP] = [6, 8];

/** @type {(sample: Sample, signal: AbortSignal) => Promise<Sample>} */
async function withContent(sample, signal) {
  const { bytes, isCut } = await readBytes(sample.file.url, BYTES_MAX, signal);
  const text = new TextDecoder().decode(bytes);
  const table = readTable(sample.file.name, text);
  if (table) return { ...sample, table, isCut };
  return { ...sample, text: text.slice(0, TEXT_LENGTH_MAX), isCut: text.length > TEXT_LENGTH_MAX };
}

/** @type {(metric: import('./sample-series.js').TextMetric, signal: AbortSignal) => Promise<Sample[]>} */
async function loadMetric({ job, key, count }, signal) {
  const samples = [];
  for (let after = Math.max(0, count - POINTS_MAX); after < count;) {
    const { points } = await get(path`/jobs/${job}/series/${key}?every=1&after=${after}`, signal);
    for (const [step, , value] of points)
      samples.push({
        job,
        step,
        text: String(value?.f ?? value),
        isCut: new TextEncoder().encode(value).length >= CUT_BYTES,
      });
    after += points.length || count;
  }
  return samples;
}

/** @type {(series: SampleSeries, signal: AbortSignal) => Promise<{word: string, samples: Sample[]}>} */
async function loadSeries({ word, samples, metrics }, signal) {
  if (!word) return splitBySteps(await Promise.all(samples.map((sample) => withContent(sample, signal))));
  const logged = (await Promise.all(metrics.map((metric) => loadMetric(metric, signal)))).flat();
  // A long text of W&B is also a file, which has all of it.
  const whole = new Set(samples.map(({ job, step }) => `${job} ${step}`));
  return { word, samples: [...samples, ...logged.filter((it) => !it.isCut || !whole.has(`${it.job} ${it.step}`))] };
}

/** @param {{data?: {texts: object[], metrics: object[]}[], columns: Column[], children?: unknown}} props */
export function Samples({ data = [], columns, children }) {
  const all = useMemo(
    () => sampleSeries(...['texts', 'metrics'].map((kind) => data.flatMap((job) => job[kind]))),
    [data],
  );
  if (!all.length) return null;
  const series = all.find(({ name }) => name === param('text')) ?? all[0];
  const options = all.map(({ name }) => [name, name]);
  const actions = html`
    ${children}
    <${Select}
      label="Text or table"
      options=${options}
      value=${series.name}
      onChange=${(text) => setParams({ text })}
    />
  `;
  return html`
    <div class="samples">
      <${Section} title="Texts and tables" note=${count(all.length)} actions=${actions}>
        <${Series} key=${series.name} series=${series} columns=${columns} />
      <//>
    </div>
  `;
}

/** @param {{series: SampleSeries, columns: Column[]}} props */
function Series({ series, columns }) {
  const key = [series.metrics, series.samples.map(({ file }) => file.url)];
  const { data, error } = useQuery(key, (signal) => loadSeries(series, signal));
  const { word = '', samples = [] } = data ?? {};
  const [reached, slider] = useSteps('Texts', word, samples, Boolean(param('texts')));
  if (!data) return html`<${Pending} error=${error} />`;
  const hasTables = samples.some(({ file }) => file && !/\.(txt|md)$/i.test(file.name));
  function cell({ id, label }, until) {
    // Jobs log at different steps, so each shows its newest sample up to the chosen one.
    const own = samples.filter(({ job, step }) => job === id && step <= until);
    const step = own.reduce((most, it) => Math.max(most, it.step), -Infinity);
    return html`<${Cell} key=${id} samples=${own.filter((it) => it.step === step)} ...${{ label, word }} />`;
  }
  const row = (step) =>
    html`<div class=${classes('sample-row', hasTables && 'tables')}>${columns.map((it) => cell(it, step))}</div>`;
  const views = html`<${Segments}
    label="Texts"
    options=${VIEWS}
    value=${param('texts')}
    onChange=${(texts) => setParams({ texts })}
  />`;
  const isPartial = series.metrics.some((metric) => metric.count > POINTS_MAX);
  return html`
    <${ErrorNotice} error=${error} />
    ${slider && html`<div class="row wrap sample-steps">${slider}${views}</div>`}
    ${(param('texts') ? spread(reached, STRIP_LENGTH) : reached.slice(-1)).map(row)}
    ${isPartial && html`<p class="hint">Older texts are in <code>fnode export --series</code></p>`}
  `;
}

/** @param {{samples: Sample[], label?: unknown, word: string}} props */
function Cell({ samples, label, word }) {
  const [limit, setLimit] = useState(SAMPLES_STEP);
  if (!samples.length)
    return html`<figure>
      <figcaption>${label}</figcaption>
      <p class="hint">Nothing is logged here.</p>
    </figure>`;
  const [{ step, file }] = samples;
  const link = file && html`<a class="link push" href=${jobHref(file.job, { tab: 'files', file: file.id })}>File</a>`;
  const more = html`<button class="link hint" onClick=${() => setLimit(2 * limit)}>Show more</button>`;
  return html`
    <figure>
      <figcaption class="row wrap">${label}${word && html`<small>${word} ${count(step)}</small>`}${link}</figcaption>
      ${samples.slice(0, limit).map((sample) => html`<${Content} sample=${sample} />`)}
      ${samples.length > limit && more}
    </figure>
  `;
}

/** @param {{sample: Sample}} props */
function Content({ sample }) {
  const { job, file } = sample;
  const isPage = file?.name.endsWith('.html');
  const isLoaded = 'isCut' in sample;
  const { data, error, isStale } = useQuery(!isLoaded && !isPage && file.url, (signal) => withContent(sample, signal));
  if (isPage) return html`<iframe key=${file.src} class="sample" sandbox="" src=${file.src} title=${file.name} />`;
  if (!isLoaded && (error || !data)) return html`<${Pending} error=${error} />`;
  const { text, table, isCut } = isLoaded ? sample : data;
  const cell = (text) =>
    text?.startsWith('media/') && isImage(text)
      ? html`<img src=${API + path`/jobs/${job}/artifacts/${text}`} alt=${text} loading="lazy" />`
      : text;
  const hint = file
    ? 'This is only the beginning of the file.'
    : 'A metric keeps 1,024 bytes of a text. Use log_text for more.';
  return html`
    <div class=${classes('sample', !table && 'text')} tabindex="0" aria-busy=${isStale}>
      ${table ? html`<${DataTable} table=${table} cell=${cell} />` : text}
    </div>
    ${isCut && html`<p class="hint">${hint}</p>`}
  `;
}
