// A state as an icon and a word. `look` names the state of a job whose icon and colour it has.

import { html } from '../vendor/preact.js';
import { capitalized } from '../core/format.js';
import { classes } from './basics.js';
import { Icon } from './icons.js';

export function StateText({ state, look = state, isBadge }) {
  return html`
    <span class=${classes('state', look, isBadge && 'badge')} role=${isBadge ? 'status' : undefined}>
      <${Icon} name=${look} />
      ${capitalized(state)}
    </span>
  `;
}
