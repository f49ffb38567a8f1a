// What a user can do with a workspace: create, start, keep, save, move, stop and remove it.

import { html } from '../../vendor/preact.js';
import { get, mayChange, path, send, session } from '../../core/api.js';
import { period, plural, time } from '../../core/format.js';
import { useKeys } from '../../core/keys.js';
import { useGet } from '../../core/live.js';
import { go, workspaceHref } from '../../core/route.js';
import { Button } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { act, ask, confirmRemoval, confirmStop, Field, Menu } from '../../ui/overlays.js';
import { readResources, ResourceFields } from '../../ui/resource-fields.js';
import { acceptsJobs, freeGpus, hardware } from '../now/capacity.js';
import { mayOpen, OpenButton, toolTitle } from './tools.js';

const HOUR_S = 3600;
const PERIODS = Object.fromEntries([0.5, 1, 4, 12, 24].map((hours) => [hours * HOUR_S, period(hours * HOUR_S)]));
const NEW_JOB = { cpu_milli: 1000, memory_bytes: 0, gpus: 0 };

export const isActive = ({ state }) => !['stopped', 'failed'].includes(state);
const post = ({ name }, verb, body) => send('POST', path`/workspaces/${name}/${verb}`, body);
const start = (request) => send('POST', '/workspaces', { user: session.value.user, ...request });
const startAgain = ({ name, user }, changes) => start({ name, user, ...changes });

export const resume = (workspace) => act(() => startAgain(workspace), `Starting ${workspace.name}`);

export const keep = (workspace, seconds) =>
  act(
    () => post(workspace, 'keep', { for_s: seconds }),
    `${workspace.name} ${seconds ? `keeps running for ${period(seconds)}` : 'stops when it is idle'}`,
  );

/** `first` is the text of the option that names no node. */
function NodeChoice({ label, first, except }) {
  const nodes = useGet('/nodes').data?.nodes.filter((node) => acceptsJobs(node) && node.id !== except) ?? [];
  const free = (node) => (node.gpus.length ? `, ${plural(freeGpus(node), 'GPU')} free` : '');
  const options = [['', first], ...nodes.map((node) => [node.id, `${node.name} (${hardware(node)}${free(node)})`])];
  return html`<${Choice} label=${label} name="node" options=${options} />`;
}

function SettingFields({ job, idle }) {
  const periods = Object.entries({ ...PERIODS, ...(idle && { [idle]: period(idle) }) });
  const options = [...periods, ['0', 'Never']];
  return html`
    <${ResourceFields} job=${job} />
    <div class="row">
      <${NodeChoice} label="Preferred node" first="Any that fits" />
      <${Choice} label="Stop when idle for" name="idle" options=${options} initial=${String(idle)} />
    </div>
  `;
}

function readSettings(job, { node, idle, ...values }) {
  return { job: { ...job, ...readResources(values) }, node, idle_s: Number(idle) };
}

function ProjectField({ project }) {
  const projects = useGet('/projects').data?.projects ?? [];
  return html`
    <${Field} label="Project" name="project" list="projects" placeholder="default" value=${project} />
    <datalist id="projects">${projects.map(({ name }) => html`<option value=${name} />`)}</datalist>
  `;
}

export function askToCreate(project) {
  const fields = html`
    <div class="row">
      <${Field} label="Name" name="name" required placeholder="like notebook" />
      <${ProjectField} project=${project} />
    </div>
    <${SettingFields} job=${NEW_JOB} idle=${HOUR_S} />
    <${Field}
      label="More datasets"
      name="datasets"
      placeholder="like images labels@v2"
      hint="It gets those of its project anyway, up to 4 GiB."
    />
  `;
  async function run(values) {
    const name = values.name.trim();
    // The same request would replace the settings of a workspace that exists.
    const { workspaces } = await get('/workspaces');
    if (workspaces.some((other) => other.name === name)) throw new Error(`${name} exists. Choose another name.`);
    const inputs = (values.datasets.match(/[^\s,]+/g) ?? []).map((reference) => ({ kind: 'dataset', reference }));
    await start({ name, ...readSettings({ project: values.project.trim() || 'default', inputs }, values) });
    go(workspaceHref(name));
  }
  ask({ title: 'Start a workspace', fields, confirm: 'Start', run });
}

function askToChange(workspace) {
  ask({
    title: `Start ${workspace.name} with other settings`,
    fields: html`<${SettingFields} job=${workspace.request} idle=${workspace.idle_s} />`,
    confirm: 'Start',
    run: (values) => startAgain(workspace, readSettings(workspace.request, values)),
    done: `Starting ${workspace.name}`,
  });
}

export function askToRestore(workspace, save) {
  ask({
    title: `Start from the save ${save.id}?`,
    text: `${workspace.name} gets the files and packages that were saved at this time: ${time(save.saved_unix_ms)}.`,
    confirm: 'Start from this save',
    run: () => startAgain(workspace, { from: save.id }),
    done: `Starting ${workspace.name}`,
  });
}

function askToKeep(workspace) {
  const options = [...Object.entries(PERIODS), ...(workspace.keep_until_unix_ms ? [['0', 'No longer']] : [])];
  ask({
    title: `Keep ${workspace.name} running`,
    text: 'In this time, it does not stop when it is idle.',
    fields: html`<${Choice} label="For" name="seconds" options=${options} initial=${String(4 * HOUR_S)} />`,
    confirm: 'Keep it running',
    run: ({ seconds }) => post(workspace, 'keep', { for_s: Number(seconds) }),
  });
}

function askToMove(workspace) {
  ask({
    title: `Move ${workspace.name}`,
    text: 'Its files and packages move with it. Its programs and kernels end, so their variables are lost.',
    fields: html`<${NodeChoice} label="Node" first="Any other that fits" except=${workspace.node?.id} />`,
    confirm: 'Move',
    run: ({ node }) => post(workspace, 'move', { node }),
    done: `Moving ${workspace.name}`,
  });
}

function askToStop(workspace) {
  const text = 'Its files and packages are saved. Its programs and kernels end, so their variables are lost.';
  confirmStop(workspace.name, 'the workspace', text, { run: () => post(workspace, 'stop') });
}

function askToRemove({ name }) {
  const text = 'This cannot be undone.';
  confirmRemoval(name, 'the workspace', text, {
    change: () => ['DELETE', path`/workspaces/${name}`],
    after: () => go('#/workspaces'),
  });
}

export function Actions({ workspace }) {
  const { state, tools, idle_s: idle } = workspace;
  const stop = mayChange(workspace) && ['starting', 'running'].includes(state) && (() => askToStop(workspace));
  useKeys({ s: stop });
  if (!mayChange(workspace)) return null;
  if (!isActive(workspace)) {
    return html`
      <${Menu} icon="more" label="More actions" kind="quiet">
        <${Button} onClick=${() => askToChange(workspace)}>Start with other settings<//>
        <${Button} kind="danger" onClick=${() => askToRemove(workspace)}>Remove<//>
      <//>
      <${Button} icon="play" kind="primary" onClick=${() => resume(workspace)}>Start<//>
    `;
  }
  const open = tools.length ? `Open ${toolTitle(tools[0])}` : 'Open';
  return html`
    ${state === 'running' && idle > 0 && html`<${Button} icon="pin" onClick=${() => askToKeep(workspace)}>Keep<//>`}
    ${state === 'running' && html`<${Button} icon="send" onClick=${() => askToMove(workspace)}>Move<//>`}
    ${mayOpen(workspace) && html`<${OpenButton} workspace=${workspace} tool=${tools[0]} kind="primary">${open}<//>`}
    ${stop && html`<${Button} icon="stopped" kind="danger" onClick=${stop}>Stop<//>`}
  `;
}

export function SaveButton({ workspace }) {
  const save = () => act(() => post(workspace, 'saves'));
  const isSaving = workspace.is_saving;
  return html`<${Button} disabled=${isSaving} onClick=${save}>${isSaving ? 'Saving' : 'Save now'}<//>`;
}
