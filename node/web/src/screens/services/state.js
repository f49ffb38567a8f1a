// The state of a service or a replica, as an icon and a word.

import { html } from '../../vendor/preact.js';
import { capitalized } from '../../core/format.js';
import { classes } from '../../ui/basics.js';
import { Icon } from '../../ui/icons.js';
import { LOOKS } from './model.js';

export function State({ state, isBadge }) {
  const look = LOOKS[state] ?? state;
  return html`
    <span class=${classes('state', look, isBadge && 'badge')} role=${isBadge ? 'status' : undefined}>
      <${Icon} name=${look} />
      ${capitalized(state)}
    </span>
  `;
}
