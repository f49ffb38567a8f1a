// The state of a service or a replica, as an icon and a word.

import { html } from '../../vendor/preact.js';
import { StateText } from '../../ui/state.js';
import { LOOKS } from './model.js';

export const State = (props) => html`<${StateText} look=${LOOKS[props.state]} ...${props} />`;
