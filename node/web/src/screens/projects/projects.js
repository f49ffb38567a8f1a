// The list of projects, and one project with its jobs and its notes.

import { html } from '../../vendor/preact.js';
import { get } from '../../core/api.js';
import { count } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { param, projectHref, useTitle } from '../../core/route.js';
import { Empty, PageHead, Pending, Table, Tabs, Time } from '../../ui/basics.js';
import { Command } from '../../ui/overlays.js';
import { Jobs } from '../jobs/jobs.js';
import { SavedViews } from '../jobs/view-options.js';

const TABS = Object.entries({ '': 'Jobs', notes: 'Description and notes' });

export default function Projects({ parts: [name] }) {
  useTitle(name ?? 'Projects');
  return name
    ? html`<${Project} name=${name} />`
    : html`
        <${PageHead} title="Projects" />
        <${List} />
      `;
}

function Project({ name }) {
  const tab = param('tab');
  // The Markdown library is only loaded for this tab.
  const notes = useQuery(tab, () => import('./notes.js'));
  const Tab = tab ? (notes.data?.Notes ?? Pending) : Jobs;
  return html`
    <${PageHead} path=${[['Projects', '#/projects']]} title=${name}>${!tab && html`<${SavedViews} />`}<//>
    <${Tabs} label="Project" tabs=${TABS} current=${tab} hrefOf=${(tab) => projectHref(name, { tab })} />
    <${Tab} project=${name} error=${notes.error} />
  `;
}

/** The first line of a description, without the signs of Markdown. */
const summary = ({ description }) =>
  description
    .trim()
    .split('\n')[0]
    .replace(/\]\(.*?\)|[#*`[]/g, '');

function List() {
  const { data, error } = useQuery('projects', (signal) => get('/projects', signal), { every: 15_000 });
  if (!data) return html`<${Pending} error=${error} />`;
  if (!data.projects.length) {
    return html`
      <${Empty} title="There are no projects yet">
        <p>The first job creates its project.</p>
        <${Command} text="fnode submit --project mnist -- python3 train.py" />
      <//>
    `;
  }
  const inState = (state, style) => (project) =>
    project[state] > 0 &&
    html`
      <a class=${style} href=${projectHref(project.name, { filter: `state = ${state}` })}>${count(project[state])}</a>
    `;
  const columns = [
    ['Project', ({ name }) => html`<a href=${projectHref(name)} title=${name}><b>${name}</b></a>`, 'grow'],
    ['Description', summary, 'grow muted wide'],
    ['Running', inState('running', 'link'), 'number'],
    ['Queued', inState('queued', 'attention'), 'number wide'],
    ['Failed', inState('failed', 'worse'), 'number wide'],
    ['All jobs', ({ jobs }) => count(jobs), 'number'],
    ['Last job', (project) => html`<${Time} at=${project.last_submitted_unix_ms} />`, 'number muted wide'],
  ];
  const rows = data.projects.toSorted((one, other) => other.last_submitted_unix_ms - one.last_submitted_unix_ms);
  return html`<${Table} columns=${columns} rows=${rows} />`;
}
