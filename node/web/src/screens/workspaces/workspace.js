// The screen of one workspace: its state and what needs attention, its saves, its tools and its settings.

import { html } from '../../vendor/preact.js';
import { mayChange, path } from '../../core/api.js';
import { byName, bytes, count, period, plural, sentence, time } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { hrefWith, jobHref, param, useTitle } from '../../core/route.js';
import { Button, ErrorNotice, Facts, Notice, PageHead, Pending, Section, Table, Time } from '../../ui/basics.js';
import { List, Missing } from '../../ui/lists.js';
import { StateText } from '../../ui/state.js';
import { requirements } from '../job/command.js';
import { Actions, askToRestore, isActive, keep, SaveButton } from './actions.js';
import { isMine, mayOpen, OpenButton, toolTitle } from './tools.js';

const LOOKS = { starting: 'preparing', stopping: 'preparing' };
const FILES_SHOWN = 200;

export const State = (props) => html`<${StateText} look=${LOOKS[props.state]} ...${props} />`;

export function Workspace({ name }) {
  const url = path`/workspaces/${name}`;
  const { data: workspace, error } = useGet(url, (data) => (LOOKS[data.state] || data.is_saving ? 1000 : 5000));
  useTitle(name);
  if (error?.code === 'not_found') return html`<${Missing} title="The workspace ${name}" list="workspaces" />`;
  if (!workspace) return html`<${Pending} error=${error} />`;
  const { project, state } = workspace;
  const chosen = workspace.saves.find(({ id }) => id === param('save'));
  return html`
    <${PageHead}
      list="workspaces"
      project=${project}
      title=${name}
      badge=${html`<${State} state=${state} isBadge />`}
      lead=${html`<${Summary} workspace=${workspace} />`}
    >
      <${Actions} workspace=${workspace} />
    <//>
    <${ErrorNotice} error=${error} />
    <${Notices} workspace=${workspace} />
    <div class="columns apart">
      <div class="sections">
        <${Saves} workspace=${workspace} />
        ${chosen && html`<${Files} key=${chosen.id} url=${url} save=${chosen} />`}
      </div>
      <aside class="sections">
        ${state === 'running' && html`<${Tools} workspace=${workspace} />`}
        <${Section} title="Settings"><${Facts} facts=${settings(workspace)} /><//>
      </aside>
    </div>
  `;
}

function Summary({ workspace }) {
  const { user, node, job, keep_until_unix_ms: until } = workspace;
  const link = (tab, text) => job && html`<a class="link" href=${jobHref(job, { tab })}>${text}</a>`;
  return html`
    <span class="summary row wrap">
      <span>by ${user}</span>
      ${node && html`<a href="#/nodes/${node.id}">${isActive(workspace) ? 'on' : 'last on'} ${node.name}</a>`}
      ${until > Date.now() && isActive(workspace) && html`<span>kept running until <${Time} at=${until} /></span>`}
      ${link('log', 'log')} ${link('resources', 'use of resources')}
    </span>
  `;
}

function Notices({ workspace }) {
  const { state, reason, warnings, stops_unix_ms: stops } = workspace;
  const extend = () => keep(workspace, 4 * 3600);
  return html`
    ${reason && html`<${Notice} kind=${state === 'failed' ? 'failed' : 'info'}>${sentence(reason)}<//>`}
    ${
      (warnings.length > 0 || stops) &&
      html`
        <${Notice} kind="warning">
          ${warnings.map((text) => html`<p>${sentence(text)}</p>`)}
          ${stops && mayChange(workspace) && html`<button class="link" onClick=${extend}>Keep it for 4 hours</button>`}
        <//>
      `
    }
  `;
}

function Tools({ workspace }) {
  const { tools, user } = workspace;
  const open = (tool) => html`<${OpenButton} workspace=${workspace} tool=${tool} kind="small" />`;
  const facts = tools.map((tool) => [toolTitle(tool), mayOpen(workspace) ? open(tool) : 'installed']);
  return html`
    <${Section} title="Tools">
      <div class="tools"><${Facts} facts=${facts} /></div>
      ${!tools.length && html`<p class="hint">None is installed. The open workspace offers to install JupyterLab.</p>`}
      ${!isMine(workspace) && html`<p class="hint">Only ${user} can open them.</p>`}
    <//>
  `;
}

function settings(workspace) {
  const { request, idle_s: idle } = workspace;
  return Object.entries({
    Requires: requirements(workspace),
    Image: request.image && html`<code>${request.image}</code>`,
    Inputs: request.inputs?.map((input) => input.reference).join(', '),
    'Stops when idle': idle ? `After ${period(idle)}` : 'Never',
    'Saves changes': `Every ${period(workspace.save_every_s).replace(/^1 /, '')}`,
    Created: time(workspace.created_unix_ms),
  });
}

function Saves({ workspace }) {
  const { saves, state, last_save: last } = workspace;
  const when = ({ id, saved_unix_ms: at, is_second_version: isSecond }) => html`
    <span class="job-link">
      <a href=${isMine(workspace) ? hrefWith({ save: id }) : undefined}><${Time} at=${at} /></a>
      ${id === last?.id && html`<span class="tag">current</span>`}
      ${isSecond && html`<span class="attention cut">from a lost node, not used</span>`}
    </span>
  `;
  const copies = ({ copies }) => html`<span class=${copies < 2 && 'attention'}>${plural(copies, 'node')}</span>`;
  const restore = (save) =>
    mayChange(workspace) &&
    !isActive(workspace) &&
    save.id !== last?.id &&
    html`<${Button} kind="quiet small" onClick=${() => askToRestore(workspace, save)}>Restore<//>`;
  const columns = [
    ['Saved', when, 'grow'],
    ['Id', ({ id }) => html`<code>${id}</code>`, 'muted wide'],
    ['From', ({ node }) => node.name, 'wide'],
    ['Stored on', copies, 'wide'],
    ['Files', ({ files }) => count(files), 'number wide'],
    ['Size', (save) => bytes(save.total_bytes), 'number'],
    ['', restore, 'number'],
  ];
  const actions = state === 'running' && mayChange(workspace) && html`<${SaveButton} workspace=${workspace} />`;
  return html`
    <${Section} title="Saves" note=${saves.length || ''} actions=${actions}>
      ${
        saves.length
          ? html`<${List} columns=${columns} rows=${saves} step=${20} />`
          : html`<p class="hint">Nothing has been saved yet.</p>`
      }
    <//>
  `;
}

function Files({ url, save }) {
  const { data, error } = useGet(url + path`/files?save=${save.id}`);
  const files = data?.files.filter(({ kind }) => kind === 'file') ?? [];
  // The packages in `.venv` would otherwise fill the table.
  files.sort((one, other) => one.path.startsWith('.') - other.path.startsWith('.') || byName(one.path, other.path));
  const columns = [
    ['Path', ({ path }) => html`<span title=${path}>${path}</span>`, 'grow path-cell'],
    ['Size', (file) => bytes(file.size_bytes), 'number'],
  ];
  const actions = html`<${Button} kind="quiet" icon="close" label="Hide the files" href=${hrefWith({ save: '' })} />`;
  const table = html`<${Table} columns=${columns} rows=${files.slice(0, FILES_SHOWN)} />`;
  return html`
    <${Section} title="Files" note="in the save ${save.id}" actions=${actions}>
      ${data ? table : html`<${Pending} error=${error} />`}
      ${files.length > FILES_SHOWN && html`<p class="hint">${FILES_SHOWN} of ${count(files.length)} files</p>`}
    <//>
  `;
}
