// The list of tokens, and the dialogs that create and revoke one. The node only has their hashes.

import { html } from '../../vendor/preact.js';
import { isAdmin, mayManageTokens, path, session } from '../../core/api.js';
import { time } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { projectHref } from '../../core/route.js';
import { Button, Empty, ErrorNotice, Notice, Pending, Time } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { List } from '../../ui/lists.js';
import { ask, closeDialog, Command, Field, openDialog } from '../../ui/overlays.js';

const DAY_S = 86_400;
const LIFETIMES = Object.entries({ 1: '1 day', 7: '7 days', 30: '30 days', 90: '90 days', 365: '1 year' });
const SECRETS = Object.entries({ no: 'It may not use any', yes: 'It may set and use those of its user' });
export const LEVELS = Object.entries({
  read: 'Read: see everything, call services',
  write: 'Write: also create, and change own things',
  admin: 'Admin: also change things of others',
});

const name = ({ id, name }) => html`<b>${name}</b> <code class="faint ${name && 'wide'}">${id}</code>`;
const project = ({ project }) =>
  project ? html`<a href=${projectHref(project)}>${project}</a>` : html`<span class="faint">all of its user</span>`;
const expiry = ({ expires_unix_ms: at }) =>
  at < Date.now() ? html`<span class="worse">expired</span>` : html`<${Time} at=${at} />`;
const revoke = (token) =>
  mayManageTokens() && html`<${Button} kind="quiet small danger" onClick=${() => askToRevoke(token)}>Revoke<//>`;

const COLUMNS = [
  ['Token', name, 'grow'],
  ['User', (token) => token.user],
  ['Project', project, 'from-job wide'],
  ['Scope', (token) => token.scope + (token.secrets ? ', secrets' : ''), 'wide'],
  ['Created', (token) => html`<${Time} at=${token.created_unix_ms} /> by ${token.created_by}`, 'muted wide'],
  ['Expires', expiry, 'number'],
  ['', revoke, 'number'],
];

export function Tokens() {
  const { data, error } = useGet('/tokens', 30_000);
  if (!data) return html`<${Pending} error=${error} />`;
  if (!data.tokens.length) {
    return html`
      <${Empty} title="There are no tokens yet">
        <p>A program that has no account on a node needs one. Limit it to one project if you can.</p>
        <${Command} text="fnode token create ci --project mnist" />
      <//>
    `;
  }
  return html`
    <${ErrorNotice} error=${error} />
    <${List} columns=${COLUMNS} rows=${data.tokens} keyOf=${({ id }) => id} />
  `;
}

export function askForToken({ user = isAdmin() ? '' : session.value.user, project = '' } = {}) {
  const fields = html`
    <${Field} label="Name" name="name" required hint="What it is for." />
    <div class="row">
      <${Field}
        label="User"
        name="user"
        required
        value=${user}
        readOnly=${!isAdmin()}
        hint=${isAdmin() && 'Add a guest as a user first.'}
      />
      <${Field} label="Project" name="project" placeholder="all of its user" value=${project} />
    </div>
    <${Choice}
      label="Scope"
      name="scope"
      options=${LEVELS}
      initial="write"
      hint="It never has more permissions than its user."
    />
    <${Choice} label="Secrets" name="secrets" options=${SECRETS} initial="yes" />
    <${Choice} label="Expires after" name="days" options=${LIFETIMES} initial="90" />
  `;
  function change({ name, user, project, scope, secrets, days }) {
    const request = { name: name.trim(), user: user.trim(), project: project.trim(), scope, ttl_s: days * DAY_S };
    return ['POST', '/tokens', { ...request, secrets: secrets === 'yes' && scope !== 'read' }];
  }
  const after = (created) => openDialog('Copy the token now', html`<${NewToken} ...${created} />`);
  ask({ title: 'Create a token', fields, confirm: 'Create the token', change, after });
}

function NewToken({ token, info }) {
  return html`
    <div class="stack">
      <${Notice} kind="warning">It cannot be shown again.<//>
      <${Command} text=${token} />
      <p class="muted">
        It acts as ${info.user}, and expires: ${time(info.expires_unix_ms)}. Programs read it from the variable${' '}
        <code>FNODE_TOKEN</code>. It also logs a browser in to this page.
      </p>
      <footer class="push"><${Button} kind="primary" onClick=${closeDialog}>Done<//></footer>
    </div>
  `;
}

function askToRevoke({ id, name }) {
  ask({
    title: `Revoke ${name || id}?`,
    text: 'Programs and browsers that use it are locked out. This cannot be undone.',
    confirm: 'Revoke the token',
    isDangerous: true,
    change: () => ['DELETE', path`/tokens/${id}`],
    done: `Revoked ${name || id}`,
  });
}
