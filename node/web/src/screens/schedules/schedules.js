// The list of schedules. With a name in the address, it shows one of them.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { roughly, sortedByName } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { param, scheduleHref, useTitle } from '../../core/route.js';
import { ErrorNotice, PageHead, Pending, Time } from '../../ui/basics.js';
import { List, NoneYet, PROJECT_COLUMN, ProjectFilter } from '../../ui/lists.js';
import { Command } from '../../ui/overlays.js';
import { failure, Result, Schedule, State } from './schedule.js';

const name = ({ name, last }) => html`
  <span class="job-link"><a class="cut" href=${scheduleHref(name)}>${name}</a>${last && failure(last)}</span>
`;
const when = ({ words, pattern }) => html`<span title="${words} (${pattern})">${words}</span>`;
const last = ({ last }) =>
  last &&
  html`<span class="row"
    ><${Result} ...${last} /><span class="faint"><${Time} at=${last.tick.unix_ms} /></span
  ></span>`;

const COLUMNS = [
  ['Schedule', name, 'grow short'],
  ['State', ({ state }) => html`<${State} state=${state} />`],
  ['When', when, 'grow wide'],
  ['Time zone', (schedule) => schedule.timezone, 'muted wide'],
  PROJECT_COLUMN,
  ['User', (schedule) => schedule.user, 'muted wide'],
  ['Last tick', last, 'wide'],
  ['Next run', ({ next }) => html`<${Time} at=${next[0]?.unix_ms} />`, 'number'],
];

export default function Schedules({ parts: [name] }) {
  return name ? html`<${Schedule} name=${name} />` : html`<${All} />`;
}

function All() {
  useTitle('Schedules');
  const { data, error } = useGet(path`/schedules?project=${param('project')}`, 15_000);
  if (!data) return html`<${Pending} error=${error} />`;
  const { schedules } = data;
  const [first] = schedules.filter(({ next }) => next.length).sort((a, b) => a.next[0].unix_ms - b.next[0].unix_ms);
  const lead = first && `${first.name} runs next, in ${roughly(first.next[0].unix_ms - Date.now())}.`;
  const list = html`<${List} columns=${COLUMNS} rows=${sortedByName(schedules)} keyOf=${({ name }) => name} />`;
  return html`
    <${PageHead} title="Schedules" lead=${lead}><${ProjectFilter} /><//>
    <${ErrorNotice} error=${error} />
    ${schedules.length ? list : html`<${None} />`}
  `;
}

function None() {
  return html`
    <${NoneYet} what="schedules">
      <p>A schedule submits a job at fixed times. Run this in the directory of your project:</p>
      <${Command} text='fnode schedule add "0 2 * * *" --timezone Europe/Berlin . -- python3 train.py' />
    <//>
  `;
}
