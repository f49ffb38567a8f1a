// The stage graph of a job as a picture. The Python package writes the graph into an artifact.

import { html, useState } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { duration, plural, sum } from '../../core/format.js';
import { hasEnded } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { href, jobHref } from '../../core/route.js';
import { ErrorNotice, Section, Select } from '../../ui/basics.js';
import { Graph } from '../../ui/graph.js';
import { StateIcon } from '../../ui/icons.js';
import { placeStages, stageState } from './stage-layout.js';

export const STAGES_FILE = 'foundations_stages.json';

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
    <${Section} title="Stages" note=${note} actions=${actions}><${StageGraph} ...${graphs[index]} job=${job} /><//>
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

function StageGraph({ job, ...graph }) {
  function describe(stage) {
    const state = stageState(stage, hasEnded(job));
    const icon = html`<${StateIcon} state=${state} />`;
    return { icon, kind: state, href: linkOf(stage), title: stage.function, caption: caption(stage, job) };
  }
  return html`<${Graph} ...${graph} describe=${describe} />`;
}
