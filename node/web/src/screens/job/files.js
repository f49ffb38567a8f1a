// The tabs with files: the artifacts and outputs of a job, also while it runs, and the code that was submitted with it.

import { html, useLayoutEffect, useRef, useState } from '../../vendor/preact.js';
import { API, get, path } from '../../core/api.js';
import { bytes, count, sortedByName } from '../../core/format.js';
import { hasEnded } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { Button, Empty, ErrorNotice, Notice, Pending, SearchInput, Section } from '../../ui/basics.js';
import { Command } from '../../ui/overlays.js';
import { FileTree } from './file-tree.js';
import { isImage, seriesOf, shownName, withoutThumbnails } from './image-series.js';
import { Preview } from './preview.js';

/** The folders are open while a search finds at most this many files. */
const FOUND_OPEN_MAX = 300;
/** Number of files that are loaded of a running job, and the interval of that. */
const [LIVE_MAX, LIVE_EVERY_MS] = [2000, 3000];
const TITLES = { artifacts: 'Artifacts', files: 'Created or changed', bundle: 'Submitted files', diff: 'Git' };

function describe(job, source, name, size, content) {
  return { id: `${source}/${name}`, source, name, size, content, url: path`/jobs/${job.id}/${source}/${name}` };
}

function useListing(job, source, bundle) {
  const query = useQuery(bundle?.manifest, (signal) => get(path`/jobs/${job.id}/${source}`, signal));
  const files = (query.data?.files ?? []).filter((file) => file.kind === 'file');
  return { ...query, files: files.map((file) => describe(job, source, file.path, file.size_bytes, file.content)) };
}

/** The files that a running job has written so far. They have the ids that they will have as outputs. */
function useLiveListing(job, isLive) {
  const url = `${path`/jobs/${job.id}/directory`}?changed=1&limit=${LIVE_MAX}`;
  const query = useQuery(isLive && url, (signal) => get(url, signal), { every: LIVE_EVERY_MS });
  const live = ({ path: name, size_bytes, modified_unix_ms }) => ({
    ...describe(job, 'files', name, size_bytes, `${modified_unix_ms}-${size_bytes}`),
    url: path`/jobs/${job.id}/directory/${name}`,
  });
  return { ...query, files: (query.data?.files ?? []).filter((file) => file.kind === 'file').map(live) };
}

export function Files({ job }) {
  const isLive = job.state === 'running' && !job.array;
  const [stored, live] = [useListing(job, 'files', job.outputs), useLiveListing(job, isLive)];
  const outputs = isLive ? live : stored;
  const cut = `These are the first ${count(LIVE_MAX)} files. To list all: fnode job files ${job.id}`;
  const artifacts = (job.artifacts ?? []).map((file) =>
    describe(job, 'artifacts', file.filename, file.size, file.content),
  );
  const files = [artifacts, outputs.files].flatMap((all) => sortedByName(withoutThumbnails(all, (file) => file.name)));
  const newest = files[0] && seriesOf(files, files[0]).at(-1)?.file;
  return html`
    ${outputs.data?.next && html`<${Notice}>${cut}<//>`}
    <${Browser} ...${outputs} files=${files} first=${newest}>
      <${Empty} title=${hasEnded(job) ? 'This job has no files' : 'This job has no files yet'}>
        <p>The files that it writes and its artifacts appear here while it runs.</p>
        <${Command} text='foundations.save_artifact("plot.png")' />
      <//>
    <//>
  `;
}

export function Code({ job }) {
  const bundle = useListing(job, 'bundle', job.bundle);
  const diff = job.checkout?.diff;
  const changes = diff
    ? [{ ...describe(job, 'diff', 'uncommitted.diff', diff.size), url: path`/jobs/${job.id}/diff` }]
    : [];
  const files = [...changes, ...sortedByName(bundle.files).filter((file) => file.content !== diff?.content)];
  const first = changes[0] ?? files.find((file) => job.command.includes(file.name));
  return html`
    ${diff?.is_cut && html`<${Notice}>Only the beginning of the uncommitted changes was stored.<//>`}
    <${Browser} ...${bundle} files=${files} first=${first}>
      <${Empty} title="No code was submitted with this job" />
    <//>
  `;
}

function Slider({ series, current }) {
  if (series.length < 2) return null;
  const at = series.findIndex(({ file }) => file === current);
  const show = (event) => setParams({ file: series[event.target.value].file.id }, { replace: true });
  return html`
    <div class="row image-series">
      <input
        type="range"
        aria-label="${isImage(current.name) ? 'Image' : 'File'} of the series"
        aria-valuetext=${series[at].label}
        max=${series.length - 1}
        value=${at}
        onInput=${show}
      />
      <b>${series[at].label}</b>
      <span class="muted number">${count(at + 1)} of ${count(series.length)}</span>
    </div>
  `;
}

/** A tree of files with a preview of one. Without files, it shows its children. */
function Browser({ files, first = files[0], error, isStale, children }) {
  const [text, setText] = useState('');
  const tree = useRef();
  // A link can name a file far down. The page itself must not scroll.
  useLayoutEffect(() => {
    const [box, entry] = [tree.current, tree.current?.querySelector('[aria-current=true]')];
    const top = entry?.offsetTop - box?.scrollTop;
    if (top < 0 || top > box?.clientHeight - entry?.offsetHeight) box.scrollTop += top - box.clientHeight / 2;
  }, [param('file'), isStale]);
  if (!files.length) return isStale || error ? html`<${Pending} error=${error} />` : children;
  const current = files.find((file) => file.id === param('file')) ?? first;
  const found = files.filter((file) => shownName(file.name).toLowerCase().includes(text.toLowerCase()));
  const isOpen = text ? found.length <= FOUND_OPEN_MAX : undefined;
  const download = html`
    <${Button} icon="download" href=${API + current.url} download=${current.name.split('/').at(-1)}>Download<//>
  `;
  return html`
    <${ErrorNotice} error=${error} />
    <div class="columns file-browser">
      <div class="stack">
        <${SearchInput} label="Find a file" value=${text} onChange=${setText} />
        <nav class="menu" aria-label="Files" ref=${tree}>
          ${[...Map.groupBy(found, (file) => file.source)].map(
            ([source, group]) => html`
              <p class="faint">${TITLES[source]}</p>
              <${FileTree} key=${source + text} files=${group} current=${current} isOpen=${isOpen} />
            `,
          )}
        </nav>
        ${!found.length && html`<small>No file has this name.</small>`}
      </div>
      <${Section} title=${shownName(current.name)} note=${bytes(current.size)} actions=${download}>
        <${Slider} series=${seriesOf(files, current)} current=${current} />
        <div class="preview"><${Preview} key=${current.id} ...${current} /></div>
      <//>
    </div>
  `;
}
