// What the owner can do with a node: label, drain, pause and remove it.

import { html, signal } from '../../vendor/preact.js';
import { send } from '../../core/api.js';
import { Button, Checkbox } from '../../ui/basics.js';
import { act, ask, Command, Field, Menu, openDialog } from '../../ui/overlays.js';
import { Handover } from '../storage/at-risk.js';

/** A removal waits up to a minute for the handover, and counts the copies before and after that. */
const REMOVAL_TIMEOUT_MS = 300_000;

export const labelsOf = (node) => Object.entries(node.labels).map(([key, value]) => (value ? `${key}=${value}` : key));

export function NodeMenu({ node, ...button }) {
  const [isDraining, isPaused] = [node.accepting === 'draining', node.accepting === 'paused'];
  const drain = (drained) => send('PUT', `/nodes/${node.id}/drained`, { drained });
  const pause = (paused) => send('POST', paused ? '/pause' : '/resume');
  const toggle = (set, isOn) =>
    act(
      () => set(!isOn),
      `${node.name} takes ${isOn ? 'jobs again' : 'no new jobs'}`,
      () => set(isOn),
    );
  const startDraining = () => act(() => drain(true).then(() => showHandover(node)));
  return html`
    <${Menu} label="Manage ${node.name}" ...${button}>
      <${Button} onClick=${() => editLabels(node)}>Edit labels<//>
      ${isDraining && html`<${Button} onClick=${() => showHandover(node)}>Show the handover<//>`}
      <${Button} onClick=${isDraining ? () => toggle(drain, true) : startDraining}
        >${isDraining ? 'Undrain' : 'Drain'}<//
      >
      ${node.is_me && html`<${Button} onClick=${() => toggle(pause, isPaused)}>${isPaused ? 'Resume' : 'Pause'}<//>`}
      ${!node.is_me && html`<${Button} kind="danger" onClick=${() => remove(node)}>Remove<//>`}
    <//>
  `;
}

function editLabels(node) {
  async function run({ text }) {
    const pairs = text
      .split('\n')
      .filter((line) => line.trim())
      .map((line) => line.match(/([^=]*)=?(.*)/));
    const labels = new Map(pairs.map(([, key, value]) => [key.trim(), value.trim()]));
    const changed = [...labels].filter(([key, value]) => node.labels[key] !== value);
    const remove = Object.keys(node.labels).filter((key) => !labels.has(key));
    if (changed.length || remove.length)
      await send('PATCH', `/nodes/${node.id}/labels`, { set: Object.fromEntries(changed), remove });
  }
  const fields = html`
    <${Field}
      label="Labels"
      name="text"
      class="mono"
      rows="5"
      value=${labelsOf(node).join('\n')}
      hint="One KEY=VALUE on each line. Jobs ask for labels with --label."
    />
  `;
  ask({ title: `Edit the labels of ${node.name}`, fields, confirm: 'Save', run });
}

function showHandover(node) {
  openDialog(
    `${node.name} takes no new jobs`,
    html`
      <div class="stack">
        <p class="muted">It hands its files and secrets over to the other nodes. That continues if you close this.</p>
        <${Handover} node=${{ ...node, accepting: 'draining' }} />
      </div>
    `,
  );
}

function RemovalFields({ node, wasRefused }) {
  return html`
    <${Handover} node=${node} isShort />
    <${Checkbox} name="keep">Keep the jobs, services and schedules that were submitted on it<//>
    ${wasRefused.value && html`<${Checkbox} name="force">Remove it anyway, and lose what only it has<//>`}
  `;
}

function remove(node) {
  const wasRefused = signal(false);
  const change = ({ keep, force }) => [
    'DELETE',
    `/nodes/${node.id}?keep_jobs=${Boolean(keep)}&force=${Boolean(force)}`,
  ];
  async function run(values) {
    await send(...change(values), undefined, undefined, REMOVAL_TIMEOUT_MS).catch((error) => {
      if (error.code === 'conflict') wasRefused.value = true;
      throw error;
    });
  }
  ask({
    title: `Remove ${node.name} from the cluster?`,
    text: 'This cannot be undone. A live node gets a minute to hand its files over. Drain it to let its jobs end.',
    fields: html`<${RemovalFields} node=${node} wasRefused=${wasRefused} />`,
    confirm: 'Remove the node',
    isDangerous: true,
    change,
    run,
    done: `Removed ${node.name}`,
  });
}

export function explainJoining() {
  openDialog(
    'Add a node',
    html`
      <div class="stack">
        <p class="muted">Copy the fnode program to the other machine. Then run this on any node.</p>
        <${Command} text="fnode invite | ssh other-machine fnode start --detach --join -" />
      </div>
    `,
  );
}
