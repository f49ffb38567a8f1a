// The webhooks of the cluster. Only the owner of the node can see and change them.

import { html } from '../../vendor/preact.js';
import { get, isOwner, path, send } from '../../core/api.js';
import { sortedByName } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { useTitle } from '../../core/route.js';
import { Button, Empty, PageHead, Pending, Table } from '../../ui/basics.js';
import { act, ask, Command, Field } from '../../ui/overlays.js';

const EVENTS = ['started', 'completed', 'failed', 'stopped', 'storage', 'alert'];
const FORMATS = { slack: 'Slack', teams: 'Teams', json: 'JSON' };

const add = ({ name, ...hook }) => send('POST', path`/webhooks/${name}`, hook);
const test = ({ name }) => act(() => send('POST', path`/webhooks/${name}/test`), `Sent a test message to ${name}`);
const remove = (hook) =>
  act(
    () => send('DELETE', path`/webhooks/${hook.name}`),
    `Removed ${hook.name}`,
    () => add(hook),
  );

const COLUMNS = [
  ['Name', (hook) => html`<b>${hook.name}</b>`],
  // The rest of the URL is often a secret.
  ['Sends to', (hook) => `${URL.parse(hook.url)?.host} as ${FORMATS[hook.format]}`, 'wide'],
  ['Events', (hook) => hook.events.join(', '), 'wide'],
  ['Jobs of', (hook) => [hook.project, hook.user].filter(Boolean).join(', ') || 'everybody', 'wide'],
  ['', (hook) => html`<${Actions} hook=${hook} />`, 'number'],
];

export default function Webhooks() {
  useTitle('Webhooks');
  const { data, error } = useQuery(isOwner(), (signal) => get('/webhooks', signal), { every: 30_000 });
  if (!isOwner()) return html`<${Empty} title="Only the owner of this node can see the webhooks" />`;
  if (!data) return html`<${Pending} error=${error} />`;
  const hooks = Object.entries(data.webhooks).map(([name, hook]) => ({ name, ...hook }));
  return html`
    <${PageHead}
      title="Webhooks"
      lead="A webhook gets a message when a job starts or ends, or when stored files are at risk."
    >
      <${Button} kind="primary" icon="plus" onClick=${() => edit({})}>Add a webhook<//>
    <//>
    ${hooks.length > 0 && html`<${Table} columns=${COLUMNS} rows=${sortedByName(hooks)} keyOf=${(it) => it.name} />`}
    ${
      !hooks.length &&
      html`
        <${Empty} title="There are no webhooks yet">
          <${Command} text="fnode webhook add chat https://hooks.example.org/T0/B0 --format slack" />
        <//>
      `
    }
  `;
}

function Actions({ hook }) {
  return html`
    <${Button} kind="quiet small" onClick=${() => test(hook)}>Test<//>
    <${Button} kind="quiet small" onClick=${() => edit(hook)}>Edit<//>
    <${Button} kind="quiet small danger" onClick=${() => remove(hook)}>Remove<//>
  `;
}

function edit({ name, url, project, user, format = 'slack', events = ['completed', 'failed'] }) {
  const choice = (text, input) => html`
    <label class="row">
      <input ...${input} />
      ${text}
    </label>
  `;
  const formats = Object.entries(FORMATS).map(([value, text]) =>
    choice(text, { type: 'radio', name: 'format', value, defaultChecked: value === format }),
  );
  const kinds = EVENTS.map((name) => choice(name, { type: 'checkbox', name, defaultChecked: events.includes(name) }));
  const fields = html`
    <${Field} label="Name" name="name" required value=${name} readOnly=${Boolean(name)} />
    <${Field} label="URL" name="url" type="url" required value=${url} hint="Every node must be able to reach it." />
    <div class="field">
      Format
      <div class="row wrap">${formats}</div>
    </div>
    <div class="field">
      Events
      <div class="row wrap">${kinds}</div>
    </div>
    <div class="row">
      <${Field} label="Project" name="project" placeholder="all" value=${project} />
      <${Field} label="User" name="user" placeholder="all" value=${user} />
    </div>
  `;
  function run({ name: newName, url, format, project, user, ...checked }, changed) {
    const hook = { url, format, project, user, events: Object.keys(checked) };
    if (!name) return add({ name: newName, ...hook });
    const isChanged = ([field]) => (field === 'events' ? EVENTS : [field]).some((input) => changed.has(input));
    return send('PATCH', path`/webhooks/${name}`, Object.fromEntries(Object.entries(hook).filter(isChanged)));
  }
  ask({ title: name ? `Edit ${name}` : 'Add a webhook', fields, confirm: 'Save', run });
}
