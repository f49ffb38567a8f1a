// What a browser without a session shows: how to get a link, and a form for a token.

import { html, useLayoutEffect, useState } from '../vendor/preact.js';
import { loginProblem, logInWithToken } from '../core/api.js';
import { route } from '../core/route.js';
import { Button, Notice } from '../ui/basics.js';
import { Command, Field, Overlays } from '../ui/overlays.js';

const TITLES = {
  missing: 'Log in with a link or a token',
  'bad-link': 'This link was already used or has expired',
  ended: 'Your session has ended',
  forbidden: 'Your user is disabled, or may no longer use this node',
  unreachable: 'This node does not respond',
};

const WANTED_KEY = 'fnode-wanted-address';

/** The screen that asked for a login last, in any tab. A link that logs in leads there. */
export function takeWantedAddress() {
  const address = localStorage.getItem(WANTED_KEY);
  localStorage.removeItem(WANTED_KEY);
  return address ?? '#/';
}

export function Login() {
  useLayoutEffect(() => {
    if (route.value.path !== '/') localStorage.setItem(WANTED_KEY, location.hash);
  }, [route.value, loginProblem.value]);
  const [error, setError] = useState();
  function submit(event) {
    event.preventDefault();
    logInWithToken(new FormData(event.target).get('token').trim()).then(takeWantedAddress, setError);
  }
  return html`
    <main class="narrow stack">
      <h1>${TITLES[loginProblem.value]}</h1>
      <p class="lead">Run this on any node of the cluster. It opens the web UI with a link that works once.</p>
      <${Command}
        text=${route.value.path === '/' ? 'fnode page' : `fnode page '${location.href.replaceAll("'", '%27')}'`}
      />
      <p class="lead">On a laptop without a node, open a tunnel and use the link that it prints.</p>
      <${Command} text="ssh -t -L 4681:127.0.0.1:4681 NODE fnode page --stay" />
      <p class="lead">If you have no account on a node, ask an admin for a token or an invitation.</p>
      <form class="row login" onSubmit=${submit}>
        <${Field} label="Token" name="token" type="password" placeholder="fnt_…" required />
        <${Button} type="submit" kind="primary">Log in<//>
      </form>
      ${error && html`<${Notice} kind="failed">${error.message}<//>`}
    </main>
    <${Overlays} />
  `;
}
