// The tab of a project with its members and its quota.

import { html } from '../../vendor/preact.js';
import { isAdmin, maySubmit, path, send } from '../../core/api.js';
import { capitalized } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { href } from '../../core/route.js';
import { Button, ErrorNotice, Facts, Pending, Section, Select } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { List } from '../../ui/lists.js';
import { act, ask, Field } from '../../ui/overlays.js';
import { askForQuota, LIMITS, Usage } from './quota.js';
import { askForToken, LEVELS } from './tokens.js';

const setLevel = (project, user, level) => send('PUT', path`/projects/${project}/members/${user}`, { level });

export default function Members({ project }) {
  const { data, error } = useGet(path`/projects/${project}/members`, 15_000);
  if (!data) return html`<${Pending} error=${error} />`;
  const { quota, usage, is_closed: isClosed } = data;
  const mayManage = maySubmit() && data.level === 'admin';
  const actions = html`
    ${mayManage && isClosed && html`<${Button} onClick=${() => askToOpen(project)}>Open to everybody<//>`}
    ${mayManage && html`<${Button} icon="plus" onClick=${() => askToAdd(project, isClosed)}>Add a member<//>`}
  `;
  const save = (limits) => send('PATCH', path`/projects/${project}/quota`, limits);
  const edit = isAdmin() && html`<${Button} icon="edit" onClick=${() => askForQuota(project, quota, save)}>Edit<//>`;
  const limits = LIMITS.map(([key, title, format]) => [
    title,
    html`<${Usage} used=${usage[key]} limit=${quota[key]} format=${format} />`,
  ]);
  const open = html`<p class="hint">The project is open: everybody can read and write. The first member closes it.</p>`;
  return html`
    <${ErrorNotice} error=${error} />
    <div class="columns apart">
      <${Section} title="Members" note=${isClosed && 'only they and admins see the project'} actions=${actions}>
        ${isClosed ? html`<${Levels} project=${project} members=${data.members} mayManage=${mayManage} />` : open}
      <//>
      <aside class="sections">
        <${Section} title="Use and quota" actions=${edit}><${Facts} facts=${limits} /><//>
        <p class="summary row wrap">
          ${maySubmit() && html`<button class="link" onClick=${() => askForToken({ project })}>Create a token</button>`}
          <a class="link" href=${href('/audit', { project })}>Show the audit</a>
        </p>
      </aside>
    </div>
  `;
}

function Levels({ project, members, mayManage }) {
  const options = LEVELS.map(([level]) => [level, capitalized(level)]);
  function level([user, old]) {
    const change = (level) =>
      act(
        () => setLevel(project, user, level),
        `${user} has the level ${level}`,
        () => setLevel(project, user, old),
      );
    if (!mayManage) return capitalized(old);
    return html`<${Select} label="Level of ${user}" options=${options} value=${old} onChange=${change} />`;
  }
  function remove([user, old]) {
    const run = () =>
      act(
        () => send('DELETE', path`/projects/${project}/members/${user}`),
        `Removed ${user}`,
        () => setLevel(project, user, old),
      );
    return mayManage && html`<${Button} kind="quiet small danger" label="Remove ${user}" onClick=${run}>Remove<//>`;
  }
  const columns = [
    ['User', ([user]) => html`<b>${user}</b>`, 'grow'],
    ['Level', level],
    ['', remove, 'number'],
  ];
  return html`<div class="users">
    <${List} columns=${columns} rows=${Object.entries(members)} keyOf=${([user]) => user} />
  </div>`;
}

function UserField() {
  const users = useGet('/users').data?.users ?? [];
  return html`
    <${Field} label="User" name="user" list="users" required />
    <datalist id="users">${users.map(({ name }) => html`<option value=${name} />`)}</datalist>
  `;
}

function askToAdd(project, isClosed) {
  ask({
    title: `Add a member to ${project}`,
    text: !isClosed && 'This closes the project. From then on, only its members and admins can see it.',
    fields: html`<${UserField} /><${Choice} label="Level" name="level" options=${LEVELS} initial="write" />`,
    confirm: 'Add the member',
    run: ({ user, level }) => setLevel(project, user.trim(), level),
  });
}

function askToOpen(project) {
  ask({
    title: `Open ${project} to everybody?`,
    text: 'The list of members is removed. Everybody can then read and write in the project.',
    confirm: 'Open the project',
    isDangerous: true,
    run: () => send('DELETE', path`/projects/${project}/members`),
    done: `${project} is open`,
  });
}
