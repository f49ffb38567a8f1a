// The limits of a user or a project, and how much of them is in use.

import { html } from '../../vendor/preact.js';
import { bytes, count } from '../../core/format.js';
import { Bar } from '../../ui/basics.js';
import { ask, Field } from '../../ui/overlays.js';
import { exactSize, parseSize } from '../job/command.js';

/** Field in the API, title, and format. */
export const LIMITS = [
  ['cpu_milli', 'CPUs', (milli) => count(milli / 1000)],
  ['gpus', 'GPUs', count],
  ['queued', 'Waiting jobs', count],
  ['stored_bytes', 'Stored data', bytes],
];

export function Usage({ used, limit, format }) {
  if (limit == null) return html`<span class=${used ? '' : 'faint'}>${format(used)}</span>`;
  const isFull = used >= limit;
  return html`
    <span class="usage">
      <span class=${isFull ? 'attention' : ''}>${format(used)} of ${format(limit)}</span>
      <${Bar} share=${used / limit} kind=${isFull && 'warning'} />
    </span>
  `;
}

/** `save` gets the limits that the user has changed. */
export function askForQuota(name, quota, save) {
  const field = (label, name, value, more) =>
    html`<${Field} placeholder="no limit" type="number" min="0" ...${{ label, name, value: value ?? '', ...more }} />`;
  const stored = quota.stored_bytes === 0 ? '0B' : exactSize(quota.stored_bytes);
  const fields = html`
    <div class="row">
      ${field('CPUs', 'cpus', quota.cpu_milli && quota.cpu_milli / 1000, { step: 'any' })}
      ${field('GPUs', 'gpus', quota.gpus)}
    </div>
    <div class="row">
      ${field('Waiting jobs', 'queued', quota.queued)} ${field('Stored data', 'stored', stored, { type: 'text' })}
    </div>
  `;
  const read = (text, parse = Number) => (text.trim() ? Math.round(parse(text)) : null);
  ask({
    title: `Set the quota of ${name}`,
    text: 'Jobs wait while the CPUs or GPUs are used up. Above the other limits, new jobs and versions are refused.',
    fields,
    confirm: 'Set the quota',
    run: ({ cpus, gpus, queued, stored }) => {
      const given = {
        cpu_milli: read(cpus, (text) => text * 1000),
        gpus: read(gpus),
        queued: read(queued),
        stored_bytes: read(stored, parseSize),
      };
      return save(Object.fromEntries(Object.entries(given).filter(([key, limit]) => limit !== (quota[key] ?? null))));
    },
    done: `Set the quota of ${name}`,
  });
}
