// Starts the page: logs in, connects to the events of the node, and renders.

import { html, render } from './vendor/preact.js';
import { startSession } from './core/api.js';
import { startLiveUpdates } from './core/live.js';
import { go } from './core/route.js';
import { App } from './shell/app.js';
import { takeWantedAddress } from './shell/login.js';

/** Removes the one-time code from the address, so that it stays out of the history, and returns it. */
function takeCode() {
  const [, code, screen] = location.hash.match(/^#code=([^&]+)(?:&screen=(\/.*))?/) ?? [];
  if (code) go(screen ? `#${screen}` : takeWantedAddress(), { replace: true });
  return code;
}

addEventListener('hashchange', () => {
  const code = takeCode();
  if (code) startSession(code);
});
startSession(takeCode());
startLiveUpdates();
render(html`<${App} />`, document.getElementById('app'));
