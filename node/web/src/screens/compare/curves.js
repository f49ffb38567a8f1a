// The curves of a comparison: a board of charts with one line for each job or group, and the results of the groups.

import { html } from '../../vendor/preact.js';
import { Board } from '../../charts/board.js';
import { summarize } from '../../charts/combine.js';
import { LineKey, Spread } from '../../charts/curves.js';
import { entriesOf } from '../../charts/entries.js';
import { COLORED_GROUPS, stylesOfGroups } from '../../charts/legend.js';
import { count, metric } from '../../core/format.js';
import { idFilter, nameOf, statisticOf } from '../../core/job.js';
import { params } from '../../core/route.js';
import { Section, Table } from '../../ui/basics.js';
import { GroupChooser } from '../jobs/view-options.js';
import { ranked } from './model.js';

/** The groups of `jobs` that the address asks for, the best first. Each has a `style` and a `summary` of the goal. */
export function useGroups(jobs, goal, sign) {
  const scored = (params('group').length ? entriesOf(jobs, params('group')) : []).map((entry) => {
    const summary = summarize(entry.jobs.map((job) => job[goal]));
    return { ...entry, summary, mean: summary?.mean };
  });
  const groups = ranked(scored, 'mean', sign);
  const styleOf = stylesOfGroups(
    groups.map(({ key }) => key),
    COLORED_GROUPS,
  );
  return groups.map((group) => ({ ...group, style: styleOf(group.key) }));
}

/** `drawn` are those of `jobs` that the ranges of the parallel coordinates keep. */
export function Curves({ infos, goal, jobs, drawn, groups, styleOf }) {
  const single = entriesOf(drawn, []).map((entry) => ({ ...entry, style: styleOf(entry.jobs[0]) }));
  single.sort((one, other) => Boolean(one.style.isMuted) - Boolean(other.style.isMuted));
  const entries = groups.length ? groups : single;
  const query = { filter: idFilter(jobs.map((job) => job.id)), archived: true, experiments: true };
  return html`
    <${Section} title="Curves" note="drag to zoom" actions=${html`<${GroupChooser} infos=${infos} query=${query} />`}>
      <${Board} first=${nameOf(goal)} ...${{ infos, jobs, entries }} />
    <//>
    ${groups.length > 0 && html`<${Groups} entries=${entries} goal=${goal} />`}
  `;
}

function Groups({ entries, goal }) {
  const name = ({ style, label, title }) => html`
    <span class="row"><${LineKey} ...${style} /><span class="cut" title=${title}>${label}</span></span>
  `;
  const columns = [
    ['Group', name, 'grow'],
    ['Jobs', ({ jobs }) => count(jobs.length), 'number'],
    ['Mean', ({ mean }) => metric(mean), 'number'],
    ['Deviation', ({ summary, jobs }) => html`<${Spread} summary=${summary} size=${jobs.length} />`, 'number'],
  ];
  return html`
    <${Section}
      title="Groups"
      note="${statisticOf(
        entries.flatMap((entry) => entry.jobs),
        goal,
      )} ${nameOf(goal)}, the best first"
    >
      <div class="group-results" role="group" aria-label="Results of the groups" tabindex="0">
        <${Table} columns=${columns} rows=${entries} keyOf=${({ key }) => key} />
      </div>
    <//>
  `;
}
