// A button that opens a list of names to choose from. A run can have thousands of metrics, so the list has a search.

import { html, useState } from '../../vendor/preact.js';
import { count } from '../../core/format.js';
import { nameOf } from '../../core/job.js';
import { Checkbox, SearchInput } from '../../ui/basics.js';
import { Popover } from '../../ui/overlays.js';

const LISTED_MAX = 100;

/** `onChange` gets the new list of chosen columns. */
export function Chooser({ icon, text, ...props }) {
  return html`<${Popover} icon=${icon} text=${text} content=${() => html`<${List} ...${props} />`} />`;
}

function List({ columns, chosen, onChange }) {
  const [text, setText] = useState('');
  // The chosen ones come first, but do not move while the list is open.
  const [first] = useState(chosen);
  const found = [...new Set([...first, ...columns])].filter((column) =>
    nameOf(column).toLowerCase().includes(text.toLowerCase()),
  );
  function entry(column) {
    const others = chosen.filter((other) => other !== column);
    return html`
      <${Checkbox}
        key=${column}
        checked=${chosen.includes(column)}
        onChange=${(isOn) => onChange(isOn ? [...others, column] : others)}
      >
        <span class="breakable">${nameOf(column)}</span>
      <//>
    `;
  }
  return html`
    <div class="stack">
      <${SearchInput} label="Find a name" value=${text} onChange=${setText} />
      ${found.slice(0, LISTED_MAX).map(entry)}
      ${found.length > LISTED_MAX && html`<small>Type to find ${count(found.length - LISTED_MAX)} more.</small>`}
    </div>
  `;
}
