// The users of the cluster with their rights, shares and quotas. Further tabs have their hours and the tokens.

import { html } from '../../vendor/preact.js';
import { isAdmin, mayManageTokens, path, send, session } from '../../core/api.js';
import { plural, sortedByName } from '../../core/format.js';
import { quote } from '../../core/job.js';
import { useGet } from '../../core/live.js';
import { href, param, projectHref, setParams, useTitle } from '../../core/route.js';
import { Button, Checkbox, Empty, ErrorNotice, PageHead, Pending, SearchInput, Tabs } from '../../ui/basics.js';
import { List } from '../../ui/lists.js';
import { act, ask, confirmRemoval, Field, Menu } from '../../ui/overlays.js';
import { Hours } from './hours.js';
import { askForQuota, LIMITS, Usage } from './quota.js';
import { askForToken, Tokens } from './tokens.js';

const TABS = Object.entries({ '': 'Users', usage: 'Usage', tokens: 'Tokens' });
const LEADS = {
  '': 'When the cluster is full, each user gets a share of it, in proportion to their weight.',
  usage: 'What jobs have reserved, and how much of it they have really used.',
  tokens: 'A token lets a program or a browser act as a user.',
};
/** A shorter list needs no search. */
const SEARCH_FROM = 15;

const change = ({ name }, settings) => send('PATCH', path`/users/${name}`, settings);

const name = (user) => html`
  <span class="job-link">
    <a class="cut" href=${href('/jobs', { filter: `user = ${quote(user.name)}` })}>${user.name}</a>
    ${user.is_admin && html`<span class="tag">admin</span>`}
    ${user.is_disabled && html`<span class="tag worse">disabled</span>`}
    <span class="faint cut wide" title=${user.description}>${user.description}</span>
  </span>
`;
const projects = (user) =>
  Object.entries(user.projects).map(
    ([project, level], at) =>
      html`${at > 0 && ', '}<a href=${projectHref(project, { tab: 'members' })}
          >${project} <span class="faint">${level}</span></a
        >`,
  );

const COLUMNS = [
  ['User', name, 'grow short'],
  ['Member of', projects, 'grow wide'],
  ['Weight', ({ weight }) => html`<span class=${weight === 1 ? 'faint' : ''}>${weight}</span>`, 'number wide'],
  ...LIMITS.map(([key, title, format], at) => [
    title,
    ({ usage, quota }) => html`<${Usage} used=${usage[key]} limit=${quota[key]} format=${format} />`,
    at < 2 ? 'number' : 'number wide',
  ]),
  ['', (user) => isAdmin() && html`<${UserMenu} user=${user} />`, 'number'],
];

export default function People() {
  useTitle('People');
  const tab = TABS.find(([tab]) => tab === param('tab'))?.[0] ?? '';
  const mayCreate = tab === 'tokens' && mayManageTokens();
  const create = () => askForToken();
  return html`
    <${PageHead} title="People" lead=${LEADS[tab]}>
      ${!tab && isAdmin() && html`<${Button} icon="plus" kind="primary" onClick=${() => edit()}>Add a user<//>`}
      ${mayCreate && html`<${Button} icon="plus" kind="primary" onClick=${create}>Create a token<//>`}
    <//>
    <${Tabs} label="People" tabs=${TABS} current=${tab} hrefOf=${(tab) => href('/people', { tab })} />
    <${{ usage: Hours, tokens: Tokens }[tab] ?? Users} />
  `;
}

function Users() {
  const { data, error } = useGet('/users', 10_000);
  if (!data) return html`<${Pending} error=${error} />`;
  const text = param('q');
  const rows = data.users.filter((user) =>
    `${user.name} ${user.description}`.toLowerCase().includes(text.toLowerCase()),
  );
  const find = (q) => setParams({ q }, { replace: true });
  const list = html`<${List} columns=${COLUMNS} rows=${sortedByName(rows)} keyOf=${({ name }) => name} />`;
  const search = html`
    <div class="filters row">
      <${SearchInput} label="Name or description" value=${text} onChange=${find} />
      <span class="muted push">${plural(rows.length, 'user')}</span>
    </div>
  `;
  return html`
    <${ErrorNotice} error=${error} />
    ${(text || data.users.length >= SEARCH_FROM) && search} ${rows.length > 0 && html`<div class="users">${list}</div>`}
    ${!rows.length && html`<${Empty} title=${text ? `No user matches “${text}”` : 'There are no users yet'} />`}
  `;
}

function UserMenu({ user }) {
  const { name, is_disabled: isDisabled } = user;
  const set = (disabled) => () => change(user, { is_disabled: disabled });
  const toggle = () => act(set(!isDisabled), `${isDisabled ? 'Enabled' : 'Disabled'} ${name}`, set(isDisabled));
  const isOther = name !== session.value.user;
  return html`
    <${Menu} icon="more" label="Manage ${name}" kind="quiet small">
      <${Button} onClick=${() => edit(user)}>Edit<//>
      <${Button} onClick=${() => askForQuota(name, user.quota, (limits) => change(user, { limits }))}>Set the quota<//>
      <${Button} onClick=${() => askForToken({ user: name })}>Create a token<//>
      <${Button} href=${href('/audit', { user: name })}>Show the audit<//>
      ${isOther && html`<${Button} onClick=${toggle}>${isDisabled ? 'Enable' : 'Disable'}<//>`}
      ${isOther && user.is_added && html`<${Button} kind="danger" onClick=${() => askToRemove(name)}>Remove<//>`}
    <//>
  `;
}

function edit(user) {
  const fields = html`
    ${!user && html`<${Field} label="Name" name="name" required hint="The name of their account, if they have one." />`}
    <${Field} label="Description" name="description" value=${user?.description} hint="Optional." />
    <${Field}
      label="Weight"
      name="weight"
      type="number"
      min="1"
      max="1000"
      required
      value=${user?.weight ?? 1}
      hint="A user with 2 gets twice the share of a user with 1."
    />
    <${Checkbox} name="is_admin" defaultChecked=${user?.is_admin}>Admin of the cluster<//>
  `;
  function run({ name, description, weight, is_admin: admin }, changed) {
    const all = Object.entries({ description, weight: Number(weight), is_admin: Boolean(admin) });
    const settings = Object.fromEntries(all.filter(([name]) => changed.has(name)));
    return user ? change(user, settings) : send('POST', '/users', { name: name.trim(), settings });
  }
  ask({ title: user ? `Edit ${user.name}` : 'Add a user', fields, confirm: user ? 'Save' : 'Add the user', run });
}

function askToRemove(name) {
  const text = 'Their jobs and data stay. To lock them out, disable them.';
  confirmRemoval(name, 'the user', text, { change: () => ['DELETE', path`/users/${name}`] });
}
