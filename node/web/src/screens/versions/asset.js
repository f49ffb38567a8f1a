// The screen of a dataset or a model: its versions, and the lineage, files and users of the chosen one.

import { html, useEffect } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { bytes, count, exactTime, plural, value } from '../../core/format.js';
import { byImportance, jobName } from '../../core/job.js';
import { useKeys } from '../../core/keys.js';
import { useGet } from '../../core/live.js';
import { sortedParams } from '../../core/relevance.js';
import {
  assetHref,
  compareHref,
  fullName,
  go,
  href,
  hrefWith,
  jobHref,
  param,
  projectHref,
  useTitle,
} from '../../core/route.js';
import { Button, ErrorNotice, Facts, PageHead, Pending, Section, Table, Time } from '../../ui/basics.js';
import { Missing } from '../../ui/lists.js';
import { Command } from '../../ui/overlays.js';
import { joinWords } from '../job/command.js';
import { Statistics } from '../job/statistics.js';
import { Actions, Aliases } from './actions.js';
import { Files } from './files.js';
import { versionGraph } from './lineage-layout.js';
import { Lineage } from './lineage.js';
import { Commit, Origin } from './origin.js';
import { useJobColumns } from './results.js';

const VERSIONS_SHOWN = 8;
const METRICS_MAX = 3;

export function Asset({ kind, name }) {
  const wanted = param('version') ? `${name}@${param('version')}` : name;
  const { data, error } = useGet(path`/${kind}s/${wanted}`, 15_000);
  useTitle(data?.asset.name || name);
  const isUnknown = error?.code === 'not_found';
  if (isUnknown && !name.includes('/')) return html`<${Namesakes} kind=${kind} name=${name} wanted=${wanted} />`;
  if (isUnknown) {
    return html`
      <${Missing} title="The ${kind} ${wanted}" list="${kind}s">
        ${wanted !== name && html`<${Button} href=${hrefWith({ version: '' })}>Show the newest version<//>`}
      <//>
    `;
  }
  if (!data) return html`<${Pending} error=${error} />`;
  const { asset, version } = data;
  const reference = `${asset.project ? fullName(asset) : name}@${version.label}`;
  const url = path`/${kind}s/${reference}`;
  return html`
    <${PageHead}
      list="${kind}s"
      project=${asset.project}
      title=${asset.name || name}
      badge=${html`<span class="badge version">${version.label}</span>`}
      lead=${html`<${Summary} ...${asset} />`}
    >
      <${Actions} ...${data} url=${url} reference=${reference} />
    <//>
    <${ErrorNotice} error=${error} />
    <div class="columns apart asset">
      <div class="sections">
        <${Versions} ...${data} />
        <${Lineage} graph=${versionGraph(data)} />
        ${data.made_by && !data.made_by.is_deleted && html`<${Origin} id=${data.made_by.id} hasFirst />`}
        <${Files} url=${url} version=${version} />
        ${(data.uses > 0 || kind === 'dataset') && html`<${Users} ...${data} />`}
      </div>
      <aside class="sections">
        <${Section} title="Version ${version.label}">
          <${Aliases} ...${data} url=${url} />
          <${Facts} facts=${versionFacts(data)} limit=${12} />
        <//>
        ${data.made_by && html`<${Maker} ...${data.made_by} />`}
        <${Section} title="Use it">
          <${Command} text=${joinWords(['fnode', 'submit', `--${kind}`, reference, '.', '--', 'python3', 'main.py'])} />
          <${Command} text=${joinWords(['fnode', kind, 'get', reference])} />
        <//>
      </aside>
    </div>
  `;
}

/** An address without a project leads to the only one that has the name, or else to the list of those that have it. */
function Namesakes({ kind, name, wanted }) {
  const { data, error } = useGet(path`/${kind}s?search=${name}&limit=1000`);
  const found = data?.assets.filter((asset) => asset.name === name) ?? [];
  const address = found.length > 1 ? href(`/${kind}s`, { q: name }) : found[0] && assetHref(found[0], param('version'));
  useEffect(() => {
    if (address) go(address, { replace: true });
  }, [address]);
  if (!data || address) return html`<${Pending} error=${error} />`;
  return html`<${Missing} title="The ${kind} ${wanted}" list="${kind}s" />`;
}

function Summary({ description, owner, versions, tags }) {
  return html`
    ${description && html`<span class="description">${description}</span>`}
    <span class="summary row wrap">
      <span>by ${owner}</span>
      <span>${plural(versions, 'version')}</span>
      <span class="row wrap">${tags.map((tag) => html`<span class="tag">${tag}</span>`)}</span>
    </span>
  `;
}

function Versions({ asset, version, versions }) {
  const at = versions.findIndex(({ label }) => label === version.label);
  const rows = param('all') ? versions : versions.slice(0, Math.max(VERSIONS_SHOWN, at + 1));
  const { job, metrics, compared: jobs } = useJobColumns(rows, METRICS_MAX, { hasSteps: true });
  const addressOf = (row) => hrefWith({ version: row.label, file: '', after: '' });
  const move = (step) => versions[at + step] && go(addressOf(versions[at + step]), { replace: true });
  useKeys({ j: () => move(1), k: () => move(-1), c: jobs.length > 1 && (() => go(compareHref(jobs))) });
  const label = (row) => html`
    <a class="row" href=${addressOf(row)} aria-current=${row.label === version.label}>
      <b>${row.label}</b>
      ${row.aliases.map((alias) => html`<span class="tag">@${alias}</span>`)}
    </a>
  `;
  const columns = [
    ['Version', label],
    ...job,
    ...metrics,
    ...(metrics.length ? [] : [['Files', (row) => count(row.files), 'number']]),
    ['Size', (row) => bytes(row.total_bytes), 'number wide'],
    ['Added', (row) => html`<${Time} at=${row.added_unix_ms} />`, 'number muted'],
  ];
  const actions = html`
    ${rows.length < versions.length && html`<a class="link" href=${hrefWith({ all: 1 })}>Show older versions</a>`}
    ${jobs.length > 1 && html`<${Button} icon="compare" href=${compareHref(jobs)}>Compare the jobs<//>`}
  `;
  const note = rows.length < asset.versions && `the newest ${rows.length} of ${count(asset.versions)}`;
  return html`
    <${Section} title="Versions" note=${note} actions=${actions}>
      <div class="choices"><${Table} columns=${columns} rows=${rows} keyOf=${(row) => row.label} /></div>
    <//>
  `;
}

function versionFacts({ version, held_by: holders }) {
  const isSafe = holders.length > 0;
  return [
    ['Added', `${exactTime(version.added_unix_ms)} by ${version.user}`],
    ['Size', `${bytes(version.total_bytes)} in ${plural(version.files, 'file')}`],
    ['Files are on', isSafe ? holders.join(', ') : html`<span class="attention">no reachable node</span>`],
    ['Hash', html`<code title=${version.hash}>${version.hash.slice(0, 16)}</code>`],
    ['Source', version.source],
    ...Object.entries(version.metadata).map(([key, item]) => [key, value(item, 6)]),
  ];
}

function Maker({ id, is_deleted: isDeleted, command, commit, is_dirty, params, metric_summaries: metrics }) {
  const results = Object.keys(metrics).sort(byImportance);
  const result = (name) => [name, html`<${Statistics} of=${metrics[name]} />`];
  const facts = [
    ['Command', command.length > 0 && html`<code>${joinWords(command)}</code>`],
    ['Commit', commit && html`<${Commit} ...${{ id, commit, is_dirty }} />`],
    ...results.slice(0, METRICS_MAX).map(result),
    ...sortedParams(Object.entries(params), command).map(([name, item]) => [name, value(item, 6)]),
    ...results.slice(METRICS_MAX).map(result),
  ];
  const actions = isDeleted ? 'The job was deleted' : html`<a class="link" href=${jobHref(id)}>Open the job</a>`;
  return html`<${Section} title="How it was made" actions=${actions}><${Facts} facts=${facts} limit=${10} /><//>`;
}

function Users({ version, used_by: jobs, uses }) {
  const link = (made) => html`<a class="link" href=${assetHref(made, made.label)}>${made.name}@${made.label}</a>`;
  const columns = [
    ['Job', (job) => html`<a class="link" href=${jobHref(job.id)}>${jobName(job)}</a>`, 'grow'],
    ['User', (job) => job.user],
    ['Project', ({ project }) => html`<a href=${projectHref(project)}>${project}</a>`, 'muted wide'],
    ['Made', (job) => html`<span class="row">${job.made.map(link)}</span>`, 'grow'],
  ];
  const note = uses > jobs.length ? `the newest ${jobs.length} of ${plural(uses, 'job')}` : plural(uses, 'job');
  return html`
    <${Section} title="Used by" note=${uses > 0 && note}>
      ${
        jobs.length
          ? html`<${Table} columns=${columns} rows=${jobs} keyOf=${(job) => job.id} />`
          : html`<p class="hint">No job has read ${version.label} yet.</p>`
      }
    <//>
  `;
}
