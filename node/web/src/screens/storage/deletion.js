// The space that a deletion would free. `query` has the job, project, user, dataset or model that would go.

import { html } from '../../vendor/preact.js';
import { bytes } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { Facts, Notice, Pending } from '../../ui/basics.js';

export function DeletionEstimate({ query }) {
  const { data, error, isStale } = useGet(`/storage/deletion?${new URLSearchParams(query)}`);
  if (!data || error || isStale) return html`<${Pending} error=${error} />`;
  return html`
    <div role="status">
      <p>Deleting it would free <b>${bytes(data.bytes)}</b>. Files that something else also has do not count.</p>
      <${Facts} facts=${data.nodes.map((node) => [node.name, node.bytes > 0 && bytes(node.bytes)])} limit=${8} />
    </div>
    ${data.unanswered.length > 0 && html`<${Notice}>These nodes have not answered: ${data.unanswered.join(', ')}.<//>`}
  `;
}
