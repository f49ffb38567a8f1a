// What the change in a dialog would do. The node says it, from the same code that makes the change.

import { html, useLayoutEffect } from '../vendor/preact.js';
import { request } from '../core/api.js';
import { sentence } from '../core/format.js';
import { useQuery } from '../core/live.js';

/** @typedef {[method: string, url: string, body?: object]} Change */

/**
 * @param {Change} change
 * @param {AbortSignal} [signal]
 * @returns {Promise<string[]>}
 */
async function effectsOf([method, url, body], signal) {
  return (await (await request(method, url, { body, signal, isPreview: true })).json()).effects;
}

/**
 * Whether `change` would now do something else than a dialog has shown for it. The change itself reports a refusal.
 * @param {Change} change
 * @param {{ change?: Change | null, effects?: string[] }} shown
 */
export async function isOutdated(change, shown) {
  if (!shown.effects || JSON.stringify(change) !== JSON.stringify(shown.change)) return false;
  const present = await effectsOf(change).catch(() => shown.effects);
  return JSON.stringify(present) !== JSON.stringify(shown.effects);
}

/** @param {{ change: Change | null, isRefused: boolean, onShown: (effects?: string[]) => void }} props */
export function Effects({ change, isRefused, onShown }) {
  /** @param {AbortSignal} signal */
  const load = (signal) => effectsOf(/** @type {Change} */ (change), signal);
  const { data, error, isStale } = useQuery(change, load, { delay: 100 });
  useLayoutEffect(() => {
    if (!change || error || !isStale) onShown(error ? undefined : data);
  }, [isStale, error, data]);
  if (!change) return null;
  if (error) return isRefused ? null : html`<p class="attention" role="status">${error.message}</p>`;
  /** @type {string[]} */
  const effects = data ?? [];
  return html`
    <ul class="effects" aria-label="Effects" aria-live="polite" aria-busy=${isStale}>
      ${effects.map((effect) => html`<li key=${effect}>${sentence(effect)}</li>`)}
    </ul>
  `;
}
