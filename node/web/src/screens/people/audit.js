// Who changed what, from where, and which requests were refused. The address holds the filters.

import { html } from '../../vendor/preact.js';
import { isAdmin } from '../../core/api.js';
import { capitalized, count, exactTime } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { hrefWith, param, setParams, useTitle } from '../../core/route.js';
import {
  Button,
  Checkbox,
  Empty,
  ErrorNotice,
  Notice,
  PageHead,
  Pending,
  SearchInput,
  Select,
  Time,
} from '../../ui/basics.js';
import { List } from '../../ui/lists.js';
import { StateText } from '../../ui/state.js';

const PAGE = 100;
const TEXT_FILTERS = Object.entries({ action: 'Action or object', user: 'User', project: 'Project', node: 'Node' });
const FILTERS = [...TEXT_FILTERS.map(([name]) => name), 'refused', 'within_s', 'before_unix_ms'];
const PERIODS = [
  ['', 'Any time'],
  ['3600', 'Last hour'],
  ['86400', 'Last day'],
  ['604800', 'Last week'],
];

const only = (name) => (entry) =>
  entry[name] && html`<a href=${hrefWith({ [name]: entry[name], before_unix_ms: '' })}>${entry[name]}</a>`;

function result({ status, refusal }) {
  if (refusal) return html`<${StateText} state="refused" look="failed" />`;
  if (!status) return html`<${StateText} state="interrupted" look="stopped" />`;
  return status < 400
    ? html`<${StateText} state="done" look="completed" />`
    : html`<${StateText} state="error ${status}" look="warning" />`;
}

const action = ({ action, target, what, refusal, count: times }) => html`
  <span title=${action}>${what ? capitalized(what) : `${action} ${target}`}</span>
  ${times > 1 && html` <span class="tag">${count(times)} times</span>`}
  ${refusal && html`<p class="worse">${refusal}</p>`}
`;

const COLUMNS = [
  ['Time', (entry) => html`<${Time} at=${entry.unix_ms} />`, 'muted'],
  ['User', (entry) => only('user')(entry) || html`<span class="faint">unknown</span>`, 'from-job'],
  ['Action', action, 'text'],
  ['Result', result, 'wide'],
  ['Project', only('project'), 'from-job muted wide'],
  ['Node', only('node'), 'muted wide'],
  [
    'From',
    ({ via, from }) => html`<span title="${via}, ${from}">${[from, via].filter(Boolean).join(', ')}</span>`,
    'from-job muted wide',
  ],
];

export default function Audit() {
  useTitle('Audit');
  const filters = FILTERS.filter(param).map((name) => [name, param(name)]);
  const { data, error } = useGet(`/audit?${new URLSearchParams([...filters, ['limit', PAGE]])}`, 15_000);
  const lead = isAdmin()
    ? 'Requests that changed something or were refused, on all nodes.'
    : 'Your own changes and refused requests, and those in the projects that you administer.';
  const entries = html`<${ErrorNotice} error=${error} /><${Entries} ...${data} isFiltered=${filters.length > 0} />`;
  return html`
    <${PageHead} title="Audit" lead=${lead} />
    <${Filters} />
    ${data ? entries : html`<${Pending} error=${error} />`}
  `;
}

function Filters() {
  const set = (name) => (value) => setParams({ [name]: value, before_unix_ms: '' }, { replace: true });
  const before = Number(param('before_unix_ms'));
  return html`
    <div class="filters row wrap">
      ${TEXT_FILTERS.map(
        ([name, label]) =>
          html`<${SearchInput} label=${label} value=${param(name)} delay=${250} onChange=${set(name)} />`,
      )}
      <${Select} label="Period" options=${PERIODS} value=${param('within_s')} onChange=${set('within_s')} />
      <${Checkbox} checked=${Boolean(param('refused'))} onChange=${(isOn) => set('refused')(isOn && 'true')}
        >Only refused<//
      >
      ${
        before > 0 &&
        html`
          <span class="chip">
            before ${exactTime(before)}
            <${Button}
              kind="quiet small"
              icon="close"
              label="Show the newest"
              href=${hrefWith({ before_unix_ms: '' })}
            />
          </span>
        `
      }
    </div>
  `;
}

function Entries({ entries, is_on: isOn, isFiltered }) {
  const older = entries.length >= PAGE && hrefWith({ before_unix_ms: entries.at(-1).unix_ms });
  const none = isFiltered
    ? html`<${Empty} title="No entry matches"><${Button} href="#/audit">Remove the filters<//><//>`
    : html`<${Empty} title="Nothing has been recorded yet" />`;
  return html`
    ${!isOn && html`<${Notice}>Owners of nodes are only recorded once there is a user, member, token or quota.<//>`}
    ${entries.length ? html`<div class="audit"><${List} columns=${COLUMNS} rows=${entries} /></div>` : none}
    ${older && html`<a class="link" href=${older} onClick=${() => scrollTo(0, 0)}>Show older entries</a>`}
  `;
}
