// The content of the dialog that finds jobs and everything else that has a name. With `onJob`, it only chooses a job.

import { html, useLayoutEffect, useState } from '../vendor/preact.js';
import { get, search } from '../core/api.js';
import { capitalized, time } from '../core/format.js';
import { jobName, quote } from '../core/job.js';
import { useQuery } from '../core/live.js';
import {
  assetHref,
  go,
  href,
  jobHref,
  pipelineHref,
  projectHref,
  scheduleHref,
  serviceHref,
  sweepHref,
  workspaceHref,
} from '../core/route.js';
import { Button, ErrorNotice, SearchInput } from './basics.js';
import { StateIcon } from './icons.js';
import { closeDialog } from './overlays.js';

async function loadPlaces(signal) {
  const urls = ['/projects', '/nodes', '/sweeps', '/services', '/models?limit=1000', '/datasets?limit=1000'];
  const lists = await Promise.all(
    [...urls, '/schedules', '/workspaces', '/pipelines', '/views'].map((url) => get(url, signal)),
  );
  const [{ projects }, { nodes }, { sweeps }, { services }, models, datasets, ...others] = lists;
  const [{ schedules }, { workspaces }, { pipelines }, { views }] = others;
  return [
    ...projects.map(({ name }) => ({ name, note: 'Project', open: () => go(projectHref(name)) })),
    ...Object.entries(views).map(([name, { route }]) => ({ name, note: 'View', open: () => go(`#${route}`) })),
    ...services.map(({ name }) => ({ name, note: 'Service', open: () => go(serviceHref(name)) })),
    ...schedules.map(({ name }) => ({ name, note: 'Schedule', open: () => go(scheduleHref(name)) })),
    ...workspaces.map(({ name }) => ({ name, note: 'Workspace', open: () => go(workspaceHref(name)) })),
    ...[...models.assets, ...datasets.assets].map((asset) => ({
      name: asset.name,
      note: `${capitalized(asset.kind)} · ${asset.project}`,
      open: () => go(assetHref(asset)),
    })),
    ...sweeps.map(({ name, id, state, project }) => ({
      name,
      state,
      note: `Sweep · ${project}`,
      open: () => go(sweepHref(id)),
    })),
    ...nodes.map(({ name, id }) => ({ name, note: 'Node', open: () => go(href(`/nodes/${id}`)) })),
    ...pipelines.map(({ name, id, submitted_unix_ms: at }) => ({
      name,
      note: `Pipeline · ${time(at)}`,
      open: () => go(pipelineHref(id)),
    })),
  ];
}

function useResults(text, onJob) {
  const filter = text.split(/\s+/).filter(Boolean).map(quote).join(' ');
  const jobs = useQuery(
    [filter],
    (signal) => search({ filter, archived: Boolean(filter), columns: [], limit: 8 }, signal),
    { delay: 60 },
  );
  const places = useQuery(!onJob, loadPlaces);
  const named = (places.data ?? []).filter(({ name }) => text && name.toLowerCase().includes(text.toLowerCase()));
  const found = (jobs.data?.rows ?? []).map((job) => ({
    name: jobName(job),
    state: job.state,
    note: `${job.project} · ${job.archived ? 'archived' : time(job.submitted)}`,
    open: () => (onJob ? onJob(job) : go(jobHref(job.id))),
  }));
  return { results: [...named.slice(0, 6), ...found], error: jobs.error, isStale: jobs.isStale || places.isStale };
}

function choose(result) {
  closeDialog();
  result.open();
}

export function Finder({ onJob }) {
  const [{ text, index, isChosen }, setState] = useState({ text: '', index: 0 });
  const { results, error, isStale } = useResults(text.trim(), onJob);
  // Enter waits for the results of what was typed last.
  useLayoutEffect(() => {
    if (isChosen && !isStale && results[index]) choose(results[index]);
  }, [isChosen, isStale]);
  function onKeyDown(event) {
    const step = { ArrowDown: 1, ArrowUp: results.length - 1, Enter: 0 }[event.key];
    if (step === undefined || event.target.tagName !== 'INPUT') return;
    event.preventDefault();
    setState({ text, index: (index + step) % results.length || 0, isChosen: event.key === 'Enter' });
  }
  return html`
    <div class="stack" onKeyDown=${onKeyDown}>
      <${SearchInput}
        label="Name, id, tag or command"
        value=${text}
        onChange=${(text) => setState({ text, index: 0 })}
      />
      <${ErrorNotice} error=${error} />
      <div class="menu">
        ${results.map(
          (result, at) => html`
            <${Button} aria-current=${at === index} onClick=${() => choose(result)}>
              ${result.state && html`<${StateIcon} state=${result.state} />`}
              <span class="cut">${result.name}</span>
              <span class="faint push">${result.note}</span>
            <//>
          `,
        )}
        ${!results.length && !isStale && html`<p class="faint">Nothing matches.</p>`}
      </div>
    </div>
  `;
}
