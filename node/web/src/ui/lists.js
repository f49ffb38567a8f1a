// What lists have in common: the filter by project, a limit for their rows, and keys that move through them.

import { html, useState } from '../vendor/preact.js';
import { count } from '../core/format.js';
import { useKeys } from '../core/keys.js';
import { hrefWith, param, projectHref } from '../core/route.js';
import { Button, Empty, Table } from './basics.js';

const ROWS_STEP = 200;

/** `j` and `k` move the focus to the first link of the next and the previous row. */
function useRowKeys() {
  function move(step) {
    const rows = [...document.querySelectorAll('.list tbody tr:has(a)')];
    const at = rows.findIndex((row) => row.contains(document.activeElement));
    rows[Math.max(0, at + step)]?.querySelector('a').focus();
  }
  useKeys({ j: () => move(1), k: () => move(-1) });
}

/** A `Table` that shows `step` rows at first, and more on request. */
export function List({ rows, step = ROWS_STEP, ...table }) {
  const [limit, setLimit] = useState(step);
  useRowKeys();
  const hidden = rows.length - limit;
  const more = () => setLimit(limit + ROWS_STEP);
  return html`
    <div class="list">
      <${Table} rows=${rows.slice(0, limit)} ...${table} />
      ${
        hidden > 0 &&
        html`<button type="button" class="link hint" onClick=${more}>Show more (${count(hidden)} left)</button>`
      }
    </div>
  `;
}

export const PROJECT_COLUMN = [
  'Project',
  ({ project }) => html`<a href=${projectHref(project)}>${project}</a>`,
  'from-job muted wide',
];

/** Shows the project to which the address limits a list. */
export function ProjectFilter() {
  const project = param('project');
  if (!project) return null;
  return html`
    <span class="chip">
      <a class="cut" href=${projectHref(project)}><span class="muted">project is</span> ${project}</a>
      <${Button} kind="quiet small" icon="close" label="Show all projects" href=${hrefWith({ project: '' })} />
    </span>
  `;
}

/** An empty list. Its children say how to fill it. */
export function NoneYet({ what, children }) {
  const project = param('project');
  const title = project ? `${project} has no ${what} yet` : `There are no ${what} yet`;
  return html`<${Empty} title=${title}>${children}<//>`;
}

/** Stands in for something that an address names, but that the cluster does not have. */
export function Missing({ title, list, verb = 'removed', children }) {
  return html`
    <${Empty} title="${title} does not exist">
      <p>It was ${verb}, or it belongs to another cluster.</p>
      ${children}
      <${Button} href="#/${list}">Show all ${list}<//>
    <//>
  `;
}
