// What the owner can do with a node: label, drain, pause and remove it.

import { html } from '../../vendor/preact.js';
import { send } from '../../core/api.js';
import { Button } from '../../ui/basics.js';
import { act, ask, Command, Field, Menu, openDialog } from '../../ui/overlays.js';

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
  return html`
    <${Menu} label="Manage ${node.name}" ...${button}>
      <${Button} onClick=${() => editLabels(node)}>Edit labels<//>
      <${Button} onClick=${() => toggle(drain, isDraining)}>${isDraining ? 'Undrain' : 'Drain'}<//>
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

function remove(node) {
  ask({
    title: `Remove ${node.name} from the cluster?`,
    text: 'This cannot be undone. To take the node out for a while, drain it instead.',
    fields: html`
      <label class="row">
        <input type="checkbox" name="keep" />
        Do not stop jobs that it submitted
      </label>
    `,
    confirm: `Remove ${node.name}`,
    isDangerous: true,
    run: ({ keep }) => send('DELETE', `/nodes/${node.id}?keep_jobs=${Boolean(keep)}`),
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
