// The stage graph of a job as a picture. The Python package writes the graph into an artifact.

import { html, useState } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { duration, plural, sum } from '../../core/format.js';
import { hasEnded } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { href, jobHref } from '../../core/route.js';
import { ErrorNotice, Section, Select, useSize } from '../../ui/basics.js';
import { StateIcon } from '../../ui/icons.js';
import { placeStages, stageState } from './stage-layout.js';

export const STAGES_FILE = 'foundations_stages.json';
const [WIDTH, HEIGHT, ROW_HEIGHT, GAP_MIN, GAP_MAX] = [212, 48, 60, 40, 200];

export function Stages({ job }) {
  const file = job.artifacts?.find((artifact) => artifact.key === STAGES_FILE);
  const { data: graphs, error } = useQuery(file?.content, async (signal) => {
    const { runs } = await get(path`/jobs/${job.id}/artifacts/${file.filename}`, signal);
    return runs.map((run) => placeStages(run.stages));
  });
  const [chosen, setChosen] = useState(null);
  if (!graphs?.length) return html`<${ErrorNotice} error=${error} />`;
  const index = chosen ?? graphs.length - 1;
  const hits = graphs[index].stages.filter((stage) => stage.hit);
  const saved = duration(sum(hits, (stage) => stage.saved_seconds * 1000));
  const note =
    plural(graphs[index].stages.length, 'stage') +
    (hits.length ? `. ${hits.length} came from the cache, which saved ${saved}.` : '');
  const actions =
    graphs.length > 1 &&
    html`
      <${Select}
        label="Run"
        options=${graphs.map((_, at) => [at, `Run ${at + 1}`])}
        value=${index}
        onChange=${setChosen}
      />
    `;
  return html`
    <${Section} title="Stages" note=${note} actions=${actions}><${Graph} ...${graphs[index]} job=${job} /><//>
  `;
}

function caption({ hit, seconds, saved_seconds: saved, node, state }, job) {
  if (hit) return saved ? `cache hit, saved ${duration(saved * 1000)}` : 'cache hit';
  if (!node) return hasEnded(job) ? 'not run' : state;
  return `${hit === false ? 'miss, ' : ''}${seconds == null ? 'started' : duration(seconds * 1000)} on ${node}`;
}

function linkOf(stage) {
  if (stage.key && stage.state === 'completed') return href('/cache', { entry: stage.key });
  return stage.job ? jobHref(stage.job) : undefined;
}

function Graph({ stages, columns, rows, job }) {
  const [ref, { width }] = useSize();
  const gap = Math.max(GAP_MIN, Math.min(GAP_MAX, Math.floor((width - columns * WIDTH) / (columns - 1 || 1))));
  const [left, top] = [(stage) => stage.column * (WIDTH + gap), (stage) => stage.row * ROW_HEIGHT];
  function edge(from, to) {
    const [x, start, end] = [left(to), top(from) + HEIGHT / 2, top(to) + HEIGHT / 2];
    return `M${left(from) + WIDTH} ${start}H${x - gap}C${x - gap / 2} ${start} ${x - gap / 2} ${end} ${x} ${end}`;
  }
  function box(stage) {
    const state = stageState(stage, hasEnded(job));
    const style = { left: `${left(stage)}px`, top: `${top(stage)}px`, width: `${WIDTH}px`, height: `${HEIGHT}px` };
    return html`
      <a class="stage ${state}" style=${style} href=${linkOf(stage)} title=${stage.function}>
        <${StateIcon} state=${state} />
        <b class="cut">${stage.name}</b>
        <small class="cut">${caption(stage, job)}</small>
      </a>
    `;
  }
  return html`
    <div class="stages" ref=${ref}>
      <svg width=${columns * (WIDTH + gap) - gap} height=${(rows - 1) * ROW_HEIGHT + HEIGHT} aria-hidden="true">
        <path d=${stages.flatMap((stage) => stage.inputs.map((input) => edge(input, stage))).join('')} />
      </svg>
      ${stages.map(box)}
    </div>
  `;
}
