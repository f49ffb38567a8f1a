// The list of projects, and one project with its jobs and its notes.

import { html } from '../../vendor/preact.js';
import { get, maySubmit, path } from '../../core/api.js';
import { count } from '../../core/format.js';
import { useGet, useQuery } from '../../core/live.js';
import { go, param, projectHref, useTitle } from '../../core/route.js';
import { Button, Empty, PageHead, Pending, Table, Tabs, Time } from '../../ui/basics.js';
import { NewJobButton } from '../../ui/job-actions.js';
import { ask, Command, Field } from '../../ui/overlays.js';
import { Jobs } from '../jobs/jobs.js';
import { SavedViews } from '../jobs/view-options.js';
import { Counts } from './counts.js';

const TABS = Object.entries({ '': 'Jobs', notes: 'Description and notes', members: 'Members and quota' });
const TAB_MODULES = { notes: () => import('./notes.js'), members: () => import('../people/members.js') };

export default function Projects({ parts: [name] }) {
  useTitle(name ?? 'Projects');
  return name
    ? html`<${Project} name=${name} />`
    : html`
        <${PageHead} title="Projects"
          >${maySubmit() && html`<${Button} icon="plus" onClick=${askForProject}>New project<//>`}<//
        >
        <${List} />
      `;
}

function askForProject() {
  ask({
    title: 'New project',
    text: 'A project exists from its first job or member. With a member, it is closed to all others.',
    fields: html`<${Field} label="Name" name="name" required />`,
    confirm: 'Go to its members',
    run: ({ name }) => go(projectHref(name.trim(), { tab: 'members' })),
  });
}

function Project({ name }) {
  const tab = Object.hasOwn(TAB_MODULES, param('tab')) ? param('tab') : '';
  const loaded = useQuery(tab, () => TAB_MODULES[tab]());
  const Tab = tab ? (!loaded.isStale && loaded.data?.default) || Pending : Jobs;
  const { data, error } = useGet(path`/projects/${name}`, 30_000);
  if (error?.code === 'forbidden') {
    return html`
      <${Empty} title="You cannot see the project ${name}">
        <p>${error.message}</p>
        <${Button} href="#/projects">Show all projects<//>
      <//>
    `;
  }
  const badge = data?.is_closed && html`<span class="tag">members only</span>`;
  return html`
    <${PageHead} list="projects" title=${name} badge=${badge}>
      ${!tab && html`<${SavedViews} /><${NewJobButton} project=${name} />`}
    <//>
    <${Counts} project=${name} counts=${error?.code === 'not_found' ? {} : data?.counts} />
    <${Tabs} label="Project" tabs=${TABS} current=${tab} hrefOf=${(tab) => projectHref(name, { tab })} />
    <${Tab} project=${name} error=${loaded.error} />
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
  const title = ({ name, is_closed: isClosed }) => html`
    <a href=${projectHref(name)} title=${name}><b>${name}</b></a>
    ${isClosed && html`<span class="tag">members only</span>`}
  `;
  const columns = [
    ['Project', title, 'grow'],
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
