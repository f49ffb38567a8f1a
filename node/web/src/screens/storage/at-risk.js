// The items with too few copies: now, or without a node that is drained or removed.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { bytes } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { jobHref } from '../../core/route.js';
import { ErrorNotice, Notice, Pending } from '../../ui/basics.js';
import { List } from '../../ui/lists.js';
import { handoverNotes } from './model.js';

export const ITEM_COLUMNS = [
  ['Item', ({ job, what }) => (job ? html`<a class="link" href=${jobHref(job)}>${what}</a>` : what), 'wrapped'],
  ['Size', (item) => bytes(item.bytes), 'number'],
  ['Is on', (item) => item.held_by.join(', ') || html`<span class="worse">no node</span>`, 'from-job'],
];

export function Handover({ node, isShort }) {
  const { data, error } = useGet(path`/nodes/${node.id}/handover`, (state) => (state.copying.items ? 2000 : 15_000));
  if (!data) return html`<${Pending} error=${error} />`;
  const notes = handoverNotes(node.name, data, node.accepting === 'draining');
  const items = html`<${List} columns=${ITEM_COLUMNS} rows=${data.at_risk} step=${4} />`;
  return html`
    <${ErrorNotice} error=${error} />
    ${notes.map(([kind, text]) => html`<${Notice} kind=${kind}>${text}<//>`)}
    ${
      data.at_risk.length > 0 &&
      (isShort
        ? html`<details>
            <summary>Show these items</summary>
            ${items}
          </details>`
        : items)
    }
  `;
}
