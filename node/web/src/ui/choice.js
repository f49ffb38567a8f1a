// A field of a form with a fixed set of values.

import { html } from '../vendor/preact.js';

/** `options` are pairs of value and text. `initial` is chosen at first. */
export function Choice({ label, options, initial, hint, ...rest }) {
  const option = ([value, text]) => html`<option value=${value} defaultSelected=${value === initial}>${text}</option>`;
  return html`
    <label class="field">
      ${label}
      <select aria-label=${label} ...${rest}>
        ${options.map(option)}
      </select>
      ${hint && html`<small>${hint}</small>`}
    </label>
  `;
}
