// What a project has, as figures that lead to the lists.

import { html } from '../../vendor/preact.js';
import { count } from '../../core/format.js';
import { href, projectHref } from '../../core/route.js';

const KINDS = ['dataset', 'model', 'service', 'job', 'experiment', 'pipeline', 'schedule', 'workspace'];
/** These are the experiments of ML Lab. For MLflow, that word means a project. */
const WORDS = { experiment: 'tracked job' };

function listOf(kind, project) {
  if (kind === 'experiment' || kind === 'job') return projectHref(project);
  return href(`/${kind}s`, { project });
}

/** It has its height before `counts` have arrived, so that the table below does not move. */
export function Counts({ project, counts }) {
  function figure(kind) {
    const number = counts[`${kind}s`] ?? 0;
    return html`
      <a
        href=${listOf(kind, project)}
        class=${number ? '' : 'none'}
        title=${WORDS[kind] && 'Jobs with parameters or metrics'}
      >
        <b>${count(number)}</b> ${WORDS[kind] ?? kind}${number !== 1 && 's'}
      </a>
    `;
  }
  return html`<nav class="counts" aria-label="Contents of the project">${counts && KINDS.map(figure)}</nav>`;
}
