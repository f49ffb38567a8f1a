// What the change in a dialog would do. The node says it, from the same code that makes the change.

import { html, useLayoutEffect } from '../vendor/preact.js';
import { request } from '../core/api.js';
import { sentence } from '../core/format.js';
import { useQuery } from '../core/live.js';

/** @typedef {[method: string, url: string, body?: object]} Change */

/** @param {{ change: Change | null, isRefused: boolean, onShown: () => void }} props */
export function Effects({ change, isRefused, onShown }) {
  /** @param {AbortSignal} signal */
  async function load(signal) {
    const [method, url, body] = /** @type {Change} */ (change);
    return (await request(method, url, { body, signal, isPreview: true })).json();
  }
  const { data, error, isStale } = useQuery(change, load, { delay: 100 });
  useLayoutEffect(() => {
    if (!change || error || !isStale) onShown();
  }, [isStale, error]);
  if (!change) return null;
  if (error) return isRefused ? null : html`<p class="attention" role="status">${error.message}</p>`;
  /** @type {string[]} */
  const effects = data?.effects ?? [];
  return html`
    <ul class="effects" aria-label="Effects" aria-live="polite" aria-busy=${isStale}>
      ${effects.map((effect) => html`<li key=${effect}>${sentence(effect)}</li>`)}
    </ul>
  `;
}
