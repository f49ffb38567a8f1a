// The list of workspaces, the user's own first. With a name in the address, it shows one of them, or opens its tool.

import { html } from '../../vendor/preact.js';
import { maySubmit, path } from '../../core/api.js';
import { plural, roughly, sortedByName } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { param, useTitle, workspaceHref } from '../../core/route.js';
import { Button, ErrorNotice, PageHead, Pending, Time } from '../../ui/basics.js';
import { List, NoneYet, PROJECT_COLUMN, ProjectFilter } from '../../ui/lists.js';
import { Command } from '../../ui/overlays.js';
import { requirements } from '../job/command.js';
import { askToCreate, isActive, resume } from './actions.js';
import { isMine, mayOpen, OpenButton, Opening } from './tools.js';
import { State, Workspace } from './workspace.js';

function name({ name, reason, warnings, stops_unix_ms: stops }) {
  const note = stops ? `idle, stops in ${roughly(stops - Date.now())}` : (warnings[0] ?? reason);
  return html`
    <span class="job-link">
      <a class="cut" href=${workspaceHref(name)}>${name}</a>
      <span class="cut wide ${stops || warnings.length ? 'attention' : 'faint'}" title=${note}>${note}</span>
    </span>
  `;
}

function action(workspace) {
  if (mayOpen(workspace)) return html`<${OpenButton} workspace=${workspace} kind="small" />`;
  const start = () => resume(workspace);
  return isMine(workspace) && !isActive(workspace) && html`<${Button} kind="small" onClick=${start}>Start<//>`;
}

const COLUMNS = [
  ['Workspace', name, 'grow'],
  ['State', ({ state }) => html`<${State} state=${state} />`],
  ['User', (workspace) => workspace.user, 'muted wide'],
  PROJECT_COLUMN,
  ['Node', (workspace) => isActive(workspace) && workspace.node?.name, 'wide'],
  ['Requires', requirements, 'muted wide'],
  ['Saved', ({ last_save: save }) => html`<${Time} at=${save?.saved_unix_ms} />`, 'number muted wide'],
  ['', action, 'number'],
];

export default function Workspaces({ parts: [name, verb, tool] }) {
  if (verb === 'open') return html`<${Opening} name=${name} tool=${tool} />`;
  return name ? html`<${Workspace} name=${name} />` : html`<${All} />`;
}

function All() {
  useTitle('Workspaces');
  const { data, error } = useGet(path`/workspaces?project=${param('project')}`, 5000);
  if (!data) return html`<${Pending} error=${error} />`;
  const rows = sortedByName(data.workspaces).sort((one, other) => isMine(other) - isMine(one));
  const running = rows.filter(({ state }) => state === 'running').length;
  const lead = rows.length > 0 && `${plural(running, 'workspace')} ${running === 1 ? 'is' : 'are'} running.`;
  const create = () => askToCreate(param('project'));
  return html`
    <${PageHead} title="Workspaces" lead=${lead}>
      <${ProjectFilter} />
      ${maySubmit() && html`<${Button} icon="plus" kind="primary" onClick=${create}>Start a workspace<//>`}
    <//>
    <${ErrorNotice} error=${error} />
    ${rows.length ? html`<${List} columns=${COLUMNS} rows=${rows} keyOf=${({ name }) => name} />` : html`<${None} />`}
  `;
}

function None() {
  return html`
    <${NoneYet} what="workspaces">
      <p>A workspace is JupyterLab, an editor or a terminal on any node. Its files are saved, and move with it.</p>
      <${Command} text="fnode workspace start notebook" />
    <//>
  `;
}
