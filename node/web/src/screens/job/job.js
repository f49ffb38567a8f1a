// The screen of one job, or of an array as a whole: its head, what needs attention, and its tabs.

import { html, useLayoutEffect } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { duration, plural, roughly, sentence } from '../../core/format.js';
import { hasEnded, hasProcess, jobName } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { go, jobHref, param, pipelineHref, sweepHref, useTitle } from '../../core/route.js';
import { Bar, ErrorNotice, Facts, Notice, PageHead, Pending, Tabs, Time } from '../../ui/basics.js';
import { FailureCauses } from '../../ui/failures.js';
import { WithJobNames } from '../../ui/job-names.js';
import { Missing } from '../../ui/lists.js';
import { StateText } from '../../ui/state.js';
import { Actions } from './actions.js';
import { Details } from './details.js';
import { Code, Files } from './files.js';
import { Log } from './log.js';
import { Overview } from './overview.js';
import { Resources } from './resources.js';

/** Name in the address, title, component, and whether an array has the tab. */
const TABS = [
  ['', 'Overview', Overview, true],
  ['log', 'Log', ({ job }) => html`<${Log} job=${job} isTall />`],
  ['files', 'Files', Files],
  ['code', 'Code', Code, true],
  ['resources', 'Resources', Resources],
  ['details', 'Details', Details, true],
];
/** A run of an MLflow client has nothing to show in these tabs. */
const PROCESS_TABS = ['log', 'code'];

export default function Job({ parts }) {
  const url = path`/jobs/${parts.join('/')}`;
  const { data: job, error } = useQuery(url, (signal) => get(url, signal), {
    every: (job) => (hasEnded(job) ? 15_000 : 2000),
  });
  useTitle(job ? jobName(job) : 'Job');
  // The overview of an array of trials is the screen of its sweep.
  const sweep = job?.array && !param('tab') && job.sweep;
  useLayoutEffect(() => {
    if (sweep) go(sweepHref(sweep), { replace: true });
  }, [sweep]);
  if (error?.code === 'not_found') return html`<${Missing} title="This job" list="jobs" verb="deleted" />`;
  if (!job || sweep) return html`<${Pending} error=${error} />`;
  const tabs = TABS.filter(([name, , , isForArrays]) =>
    job.array ? isForArrays : hasProcess(job) || !PROCESS_TABS.includes(name),
  );
  const [current, , Tab] = tabs.find(([name]) => name === param('tab')) ?? tabs[0];
  return html`
    <${PageHead}
      list="projects"
      project=${job.project}
      title=${jobName(job)}
      badge=${html`<${StateText} isBadge state=${job.paused ? 'paused' : job.state} />`}
      lead=${html`<${Summary} job=${job} />`}
    >
      <${Actions} job=${job} />
    <//>
    <${ErrorNotice} error=${error} />
    ${job.progress && html`<${Progress} ...${job.progress} />`}
    ${['queued', 'preparing'].includes(job.state) && html`<${WhyWaiting} url="${url}/explanation" />`}
    ${job.retracted && html`<${Notice} kind="failed">This result was retracted: ${job.retracted}<//>`}
    ${job.paused && html`<${Notice} kind="warning">${sentence(job.paused)}<//>`}
    ${job.state === 'running' && job.reason && html`<${Notice} kind="warning">${sentence(job.reason)}<//>`}
    ${job.state === 'failed' && job.ending && html`<${Failure} ...${job} />`}
    ${job.array?.failed > 0 && html`<${FailureCauses} total=${job.array.failed} noun="job" filter="id ~ ${job.id}" />`}
    ${job.reused_from && html`<${Notice}><${WithJobNames} text=${sentence(job.ending.text)} /><//>`}
    ${job.state === 'skipped' && html`<${Notice}>It was skipped. ${sentence(job.ending?.text)}<//>`}
    <${Tabs} label="Job" tabs=${tabs} current=${current} hrefOf=${(tab) => jobHref(job.id, { tab })} />
    <${Tab} job=${job} />
  `;
}

function Summary({ job }) {
  const { node, checkout, attempts, started_unix_ms: started } = job;
  const until = hasEnded(job) ? job.ended_unix_ms : Date.now();
  const link = (id, tab, text) => html`<a class="link" href=${jobHref(id, { tab })}>${text}</a>`;
  return html`
    <span class="summary row wrap">
      <span>by ${job.user}</span>
      ${node && html`<a href="#/nodes/${node.id}">on ${node.name}${job.gpus > 0 && `, ${plural(job.gpus, 'GPU')}`}</a>`}
      <${Time} at=${started ?? job.submitted_unix_ms} />
      ${started && until && html`<span>${hasEnded(job) ? 'took' : 'running for'} ${duration(until - started)}</span>`}
      ${job.image && html`<span>in the image <code>${job.image}</code></span>`}
      ${checkout && html`<code>${checkout.branch}@${checkout.commit.slice(0, 7)}</code>`}
      ${checkout?.is_dirty && link(job.id, 'code', 'uncommitted changes')}
      ${attempts.at(-1)?.ranks && link(job.id, 'details', `${attempts.at(-1).ranks.length + 1} nodes`)}
      ${attempts.length > 1 && link(job.id, 'details', `${attempts.length} attempts`)}
      ${job.sweep && html`<a class="link" href=${sweepHref(job.sweep)}>part of a sweep</a>`}
      ${
        job.experiment?.is_pipeline &&
        html`<a class="link" href=${pipelineHref(job.experiment.origin)}>part of a pipeline</a>`
      }
      ${job.resumes && link(job.resumes, '', 'resumes an earlier job')}
      ${!job.sweep && job.id.includes('/') && link(job.id.split('/')[0], '', 'part of an array')}
      ${job.parent && link(job.parent, '', 'part of a job')} ${job.archived && html`<span class="tag">archived</span>`}
    </span>
  `;
}

function Progress({ per_mille: perMille, left_ms: leftMs }) {
  return html`
    <div class="row">
      <span class="number">${Math.floor(perMille / 10)} %</span>
      <${Bar} kind="running" share=${perMille / 1000} />
      ${leftMs !== null && html`<span class="muted">${roughly(leftMs)} left</span>`}
    </div>
  `;
}

function WhyWaiting({ url }) {
  const { data } = useQuery(url, (signal) => get(url, signal), { every: 3000 });
  if (!data) return null;
  const lacks = data.nodes.map(({ node, lacks }) => [node.name, lacks.join('; ') || 'fits']);
  return html`
    <${Notice} kind=${data.state === 'queued' ? 'warning' : 'info'}>
      <b><${WithJobNames} text=${sentence(data.summary)} /></b>
      <p>${sentence(data.help)}</p>
      ${
        lacks.length > 1 &&
        html`
          <details>
            <summary>All nodes</summary>
            <${Facts} facts=${lacks} />
          </details>
        `
      }
    <//>
  `;
}

function Failure({ ending, error }) {
  const details = error
    ? error.traceback.map((line) => line.trimEnd()).join('\n')
    : ending.reason !== 'dependency' && ending.detail;
  return html`
    <${Notice} kind="failed">
      <b>${error ? error.exception || error.type : html`<${WithJobNames} text=${sentence(ending.text)} />`}</b>
      ${
        details &&
        html`
          <details>
            <summary>${error ? 'Traceback' : 'Details'}</summary>
            <pre>${details}</pre>
          </details>
        `
      }
    <//>
  `;
}
