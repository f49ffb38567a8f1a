// The last, smallest and largest value of one metric of a job.

import { html } from '../../vendor/preact.js';
import { count, metric, value } from '../../core/format.js';
import { STATISTICS } from '../../core/job.js';

/** The value that the job has chosen comes first. */
export function Statistics({ of: info }) {
  if (info.count === 1 || info.min === undefined) return metric(info.last);
  function part(name, at) {
    const step = name === 'last' ? info.step : info[`${name}_step`];
    return html`
      <span class="muted" title=${value(info[name], 15)}>
        ${name} <${at ? 'span' : 'b'}>${metric(info[name])}<//>
        ${step !== undefined && html`<small class="faint" title="step"> at ${count(step)}</small>`}
      </span>
    `;
  }
  return html`<span class="row wrap statistics"
    >${[...new Set([info.summary ?? 'last', ...STATISTICS])].map(part)}</span
  >`;
}
