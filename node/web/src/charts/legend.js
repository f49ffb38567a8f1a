// The legend of a board of charts. Each entry is a job or a group, and a click hides it. The address holds the choice.

import { html, signal, useLayoutEffect, useState } from '../vendor/preact.js';
import { count } from '../core/format.js';
import { params, setParams, toggleParam } from '../core/route.js';
import { assignSlots } from './layout.js';
import { COLORS, lineStyle, MUTED } from './scales.js';
import { LineKey } from './sparkline.js';

const LISTED_AT_FIRST = 16;
/** Number of groups that get a colour and a band. */
export const COLORED_GROUPS = 16;

/** The key of the entry under the pointer. */
export const pointed = signal(null);

export const isHidden = (key) => (params('only').length ? !params('only').includes(key) : params('hide').includes(key));

/** Returns a function from a key to its style. The first `most` visible keys get colours. */
export function stylesOfGroups(keys, most) {
  const colored = keys.length > most ? keys.filter((key) => !isHidden(key)).slice(0, most) : keys;
  const current = assignSlots(colored, COLORS);
  return (key) => (current.has(key) ? lineStyle(current.get(key)) : MUTED);
}

export function Legend({ entries }) {
  const [showsAll, setShowsAll] = useState(false);
  useLayoutEffect(() => () => (pointed.value = null), [entries.length]);
  const hidden = entries.filter(({ key }) => isHidden(key)).length;
  function click({ shiftKey }, key) {
    if (shiftKey) setParams({ only: key, hide: [] });
    else toggleParam(params('only').length ? 'only' : 'hide', key);
  }
  const button = ({ key, label, title, style, jobs, isGroup }) => html`
    <button
      key=${key}
      class="row"
      title=${title}
      aria-pressed=${!isHidden(key)}
      onClick=${(event) => click(event, key)}
      onPointerEnter=${({ pointerType }) => pointerType === 'mouse' && (pointed.value = key)}
      onPointerLeave=${() => (pointed.value = null)}
    >
      <${LineKey} ...${style} />
      <span class="breakable">${label}</span>
      ${isGroup && html`<span class="faint">×${count(jobs.length)}</span>`}
    </button>
  `;
  return html`
    <div class="line-legend row wrap" role="group" aria-label="Legend">
      ${(showsAll ? entries : entries.slice(0, LISTED_AT_FIRST)).map(button)}
      ${
        entries.length > LISTED_AT_FIRST &&
        html`
          <button class="link" onClick=${() => setShowsAll(!showsAll)}>
            ${showsAll ? 'List fewer' : `List ${count(entries.length - LISTED_AT_FIRST)} more`}
          </button>
        `
      }
      ${
        hidden > 0 &&
        html`<button class="link" onClick=${() => setParams({ hide: [], only: [] })}>
          Show ${count(hidden)} hidden
        </button>`
      }
    </div>
  `;
}
