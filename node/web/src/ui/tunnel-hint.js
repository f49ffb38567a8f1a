// Explains on the page for the lab why tools do not open there, and how to reach them.

import { html } from '../vendor/preact.js';
import { Command } from './overlays.js';

export const TunnelHint = ({ tools }) => html`
  <div class="stack">
    <p>You cannot open ${tools} at this address. That needs an account on a node, and an SSH tunnel to it:</p>
    <${Command} text="ssh -t -L 4681:127.0.0.1:4681 NODE fnode page --stay" />
  </div>
`;
