// The images of one job or of several. A slider goes through the steps of all series that count in the same unit.

import { html, useMemo, useState } from '../../vendor/preact.js';
import { API, get, path } from '../../core/api.js';
import { count } from '../../core/format.js';
import { hasEnded, hasProcess } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { jobHref, param, setParams } from '../../core/route.js';
import { ErrorNotice, SearchInput, Section, Segments } from '../../ui/basics.js';
import { allSeries, isImage, shownName, spread, withoutThumbnails } from './image-series.js';
import { sampleFiles, textMetrics } from './sample-series.js';
import { Samples } from './samples.js';
import { STAGES_FILE } from './stages.js';
import { useSteps, VIEWS } from './steps.js';

const EVERY_MS = 10_000;
/** The charts of a comparison get the connections of the browser first. */
const AFTER_CHARTS_MS = 300;
/** The node fetches a whole file from its peer, and nobody has asked for this one. */
const IMAGE_BYTES_MAX = 16 << 20;
const STRIP_LENGTH = 6;
/** Number of series of one slider at first, if each takes a tile and if each takes rows. */
const [TILES_STEP, ROWS_STEP] = [8, 3];
const INSTALLED = /(^|\/)(\.[^/]+|site-packages|node_modules)\//;

/** The images and texts among the artifacts and the written files of a job. A copy of an artifact is left out. */
async function loadImages(job, signal) {
  const describe = (source, route, name, size, version) => {
    const url = path`/jobs/${job.id}/${route}/${name}?v=${version}`;
    return { job: job.id, id: `${source}/${name}`, name, size, url, src: API + url };
  };
  const artifacts = job.artifacts ?? [];
  const known = new Set(artifacts.flatMap(({ filename, content }) => [filename, content]));
  const hasFiles = job.outputs || (job.state === 'running' && hasProcess(job));
  // The artifacts are still worth showing if the directory cannot be read.
  const listing = hasFiles && (await get(path`/jobs/${job.id}/directory?changed=1`, signal).catch(() => null));
  const written = (listing?.files ?? []).filter(
    (file) => file.kind === 'file' && !INSTALLED.test(file.path) && !known.has(file.path) && !known.has(file.content),
  );
  const files = [
    ...artifacts
      .filter(({ key }) => key !== STAGES_FILE)
      .map((file) => describe('artifacts', 'artifacts', file.filename, file.size, file.content)),
    ...written.map((it) => describe('files', 'directory', it.path, it.size_bytes, it.content ?? it.modified_unix_ms)),
  ];
  const images = files.filter((file) => isImage(file.name) && file.size <= IMAGE_BYTES_MAX);
  const [texts, metrics] = [sampleFiles(files).filter((file) => file.size <= IMAGE_BYTES_MAX), textMetrics(job)];
  return { texts, metrics, images: withoutThumbnails(images, (file) => file.name), isCut: Boolean(listing?.next) };
}

/** The images, texts and tables on the overview of a job. */
export function JobImages({ job }) {
  const load = async (signal) => [await loadImages(job, signal)];
  const query = useQuery([job.id, job.state, job.artifacts?.length], load, { every: !hasEnded(job) && EVERY_MS });
  const columns = [{ id: job.id }];
  return html`<${Images} ...${query} columns=${columns} /><${Samples} ...${query} columns=${columns} />`;
}

/** The images of several jobs side by side. Each of `columns` has the `id`, the `state` and the `label` of a job. */
export function ComparedImages({ columns, pager }) {
  const load = (signal) =>
    Promise.all(columns.map(async ({ id }) => loadImages(await get(path`/jobs/${id}`, signal), signal)));
  const key = columns.map(({ id, state }) => [id, state]);
  const query = useQuery(key, load, { every: !columns.every(hasEnded) && EVERY_MS, delay: AFTER_CHARTS_MS });
  return html`
    <${Images} ...${query} columns=${columns}>${pager('Images')}<//>
    <${Samples} ...${query} columns=${columns}>${pager('Texts')}<//>
  `;
}

function Images({ data = [], error, isStale, columns, children }) {
  const all = useMemo(() => allSeries(data.flatMap(({ images }) => images)), [data]);
  const hasTexts = data.some(({ texts, metrics }) => texts.length || metrics.length);
  if (!all.length && (hasTexts || !param('imagesFrom'))) return null;
  const [text, hasSteps] = [param('image'), all.some(({ word }) => word)];
  const found = all.filter(({ name }) => name.toLowerCase().includes(text.toLowerCase()));
  const groups = [...Map.groupBy(found, ({ word }) => word)].sort(([one], [other]) => !one - !other);
  const [find, view] = [(image) => setParams({ image }, { replace: true }), (images) => setParams({ images })];
  const actions = html`
    ${children}
    ${(all.length > 1 || text) && html`<${SearchInput} label="Find an image" value=${text} onChange=${find} />`}
    ${hasSteps && html`<${Segments} label="Images" options=${VIEWS} value=${param('images')} onChange=${view} />`}
  `;
  return html`
    <${Section} title="Images" note=${count(all.length)} actions=${actions}>
      <${ErrorNotice} error=${error} />
      ${groups.map(([word, series]) => html`<${Group} key=${word} ...${{ word, series, columns, isStale }} />`)}
      ${!found.length && html`<p class="hint">${text ? 'No image has this name.' : 'These jobs have no images.'}</p>`}
      ${data.some(({ isCut }) => isCut) && html`<p class="hint">Only the first 10,000 files were searched.</p>`}
    <//>
  `;
}

/** The series whose steps have the same word. */
function Group({ word, series, columns, isStale }) {
  const [pages, setPages] = useState(1);
  const isStrip = Boolean(word && param('images'));
  const isTile = !isStrip && !columns[0].label;
  const shown = series.slice(0, pages * (isTile ? TILES_STEP : ROWS_STEP));
  const Series = isStrip ? Strips : isTile ? SingleTile : SideBySide;
  const [reached, slider] = useSteps(
    'Images',
    word,
    series.flatMap(({ images }) => images),
    isStrip,
  );
  const left = count(series.length - shown.length);
  const more = html`<button class="link hint" onClick=${() => setPages(pages + 1)}>Show more (${left} left)</button>`;
  return html`
    <div class="image-group" aria-busy=${isStale}>
      ${slider}
      <div class=${isTile ? 'image-tiles' : 'stack'}>
        ${shown.map((it) => html`<${Series} key=${it.name} ...${it} steps=${reached} columns=${columns} />`)}
      </div>
      ${shown.length < series.length && more}
    </div>
  `;
}

/** Jobs log at different steps, so each shows its newest image up to the chosen one. */
const newest = (images, job, steps) => images.findLast(({ file, step }) => file.job === job && step <= steps.at(-1));

function SingleTile({ name, word, images, steps, columns: [{ id }] }) {
  return html`<${Tile} image=${newest(images, id, steps)} word=${word}><span title=${name}>${name}</span><//>`;
}

function SideBySide({ name, word, images, steps, columns }) {
  const tile = ({ id, label }) => html`<${Tile} key=${id} image=${newest(images, id, steps)} word=${word}>${label}<//>`;
  return html`
    <div>
      <h3 class="breakable">${name}</h3>
      <div class="image-tiles">${columns.map(tile)}</div>
    </div>
  `;
}

function Strips({ name, word, images, steps, columns }) {
  const own = new Set(images.map(({ step }) => step));
  const chosen = spread(
    steps.filter((step) => own.has(step)),
    STRIP_LENGTH,
  );
  const strip = ({ id, label }) => html`
    ${label && html`<p class="row">${label}</p>`}
    <div class="image-strip">
      ${chosen.map((step) => html`<${Tile} image=${newest(images, id, [step])} word=${word} />`)}
    </div>
  `;
  return html`
    <div>
      <h3 class="breakable">${name}</h3>
      ${chosen.length ? columns.map(strip) : html`<p class="hint">No image up to this ${word}.</p>`}
    </div>
  `;
}

/** Fills the frame in one direction. An enlarged sample of a few pixels keeps its edges. */
function fit({ target: image }) {
  const frame = image.parentElement;
  image.className = image.naturalWidth * frame.clientHeight > image.naturalHeight * frame.clientWidth ? 'flat' : 'tall';
  image.style.imageRendering = image.naturalWidth * 2 <= image.clientWidth ? 'pixelated' : '';
}

function Tile({ image, word, children }) {
  const { file, step } = image ?? {};
  return html`
    <figure class="image-tile">
      ${
        file
          ? html`
              <a href=${jobHref(file.job, { tab: 'files', file: file.id })}>
                <img src=${file.src} alt=${shownName(file.name)} loading="lazy" onLoad=${fit} />
              </a>
            `
          : html`<div class="faint">No image</div>`
      }
      <figcaption>${children}${file && word && html`<small>${word} ${count(step)}</small>`}</figcaption>
    </figure>
  `;
}
