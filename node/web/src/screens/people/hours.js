// GPU hours and CPU hours by week, user and project, with the share that was really used.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { useGet } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { Bar, Empty, ErrorNotice, Pending, Select } from '../../ui/basics.js';
import { List } from '../../ui/lists.js';

const TITLES = { week: 'Week from', user: 'User', project: 'Project' };
const DIVISIONS = Object.entries({
  user: 'By user',
  project: 'By project',
  week: 'By week',
  'week,user,project': 'By week, user and project',
});
const PERIODS = Object.entries({ 1: 'This week', 4: '4 weeks', 13: '13 weeks', 52: '52 weeks' });

const hours = (value) => value.toFixed(value < 100 ? 2 : 0);
const used = (share) =>
  share == null
    ? html`<span class="faint">not measured</span>`
    : html`<span class="usage"><span>${Math.round(share * 100)} %</span><${Bar} share=${share} /></span>`;
const NUMBERS = [
  ['GPU hours', (row) => hours(row.gpu_hours), 'number'],
  ['GPUs used', (row) => used(row.gpu_used), 'number'],
  ['CPU hours', (row) => hours(row.cpu_hours), 'number'],
  ['CPUs used', (row) => used(row.cpu_used), 'number wide'],
  ['GPU hours saved', (row) => hours(row.gpu_hours_saved), 'number wide'],
  ['CPU hours saved', (row) => hours(row.cpu_hours_saved), 'number wide'],
];

export function Hours() {
  const [by, weeks] = [param('by') || 'user', param('weeks') || '4'];
  const { data, error } = useGet(path`/usage?by=${by}&weeks=${weeks}`, 60_000);
  if (!data) return html`<${Pending} error=${error} />`;
  const columns = [...by.split(',').map((key) => [TITLES[key], (row) => row[key], 'grow short']), ...NUMBERS];
  const keyOf = (row) => JSON.stringify([row.week, row.user, row.project]);
  const total = `${hours(data.total.gpu_hours)} GPU hours and ${hours(data.total.cpu_hours)} CPU hours`;
  return html`
    <${ErrorNotice} error=${error} />
    <div class="filters row">
      <${Select} label="Rows" options=${DIVISIONS} value=${by} onChange=${(by) => setParams({ by })} />
      <${Select} label="Period" options=${PERIODS} value=${weeks} onChange=${(weeks) => setParams({ weeks })} />
      <span class="muted push">${total} since ${data.since}</span>
    </div>
    ${data.rows.length > 0 && html`<${List} columns=${columns} rows=${data.rows} keyOf=${keyOf} />`}
    ${!data.rows.length && html`<${Empty} title="No job has run in this time" />`}
  `;
}
