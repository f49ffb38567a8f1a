// The list of services. With a name in the address, it shows one of them.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { plural, sortedByName } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { param, serviceHref, useTitle } from '../../core/route.js';
import { ErrorNotice, PageHead, Pending, Time } from '../../ui/basics.js';
import { WithJobNames } from '../../ui/job-names.js';
import { List, NoneYet, PROJECT_COLUMN, ProjectFilter } from '../../ui/lists.js';
import { Command } from '../../ui/overlays.js';
import { Service } from './service.js';
import { State } from './state.js';

const name = (service) => html`
  <span class="job-link">
    <a class="cut" href=${serviceHref(service.name)}>${service.name}</a>
    ${service.public && html`<span class="tag">public</span>`}
    <span class="faint cut wide" title=${service.reason}>${service.reason}</span>
  </span>
`;
const range = ({ min_replicas: least, max_replicas: most }) => (least === most ? most : `${least} to ${most}`);

const COLUMNS = [
  ['Service', name, 'grow'],
  ['State', ({ state }) => html`<${State} state=${state} />`],
  ['Runs', ({ source }) => html`<span title=${source}><${WithJobNames} text=${source} /></span>`, 'from-job wide'],
  PROJECT_COLUMN,
  ['User', (service) => service.user, 'muted wide'],
  ['Ready replicas', (service) => service.ready_replicas, 'number'],
  ['Scale', range, 'number muted wide'],
  ['Created', (service) => html`<${Time} at=${service.created_unix_ms} />`, 'number muted wide'],
];

export default function Services({ parts: [name] }) {
  return name ? html`<${Service} name=${name} />` : html`<${All} />`;
}

function All() {
  useTitle('Services');
  const { data, error } = useGet(path`/services?project=${param('project')}`, 5000);
  if (!data) return html`<${Pending} error=${error} />`;
  const { services } = data;
  const number = (...states) => services.filter(({ state }) => states.includes(state)).length;
  const [serving, failing] = [number('serving', 'updating'), number('failing')];
  const are = (some) => (some === 1 ? 'is' : 'are');
  const failures = failing ? `, ${failing} ${are(failing)} failing` : '';
  const lead = `${plural(serving, 'service')} ${are(serving)} serving${failures}.`;
  const table = html`<${List} columns=${COLUMNS} rows=${sortedByName(services)} keyOf=${(row) => row.name} />`;
  return html`
    <${PageHead} title="Services" lead=${services.length > 0 && lead}><${ProjectFilter} /><//>
    <${ErrorNotice} error=${error} />
    ${services.length ? table : html`<${None} />`}
  `;
}

function None() {
  return html`
    <${NoneYet} what="services">
      <p>
        A service answers requests on every node. Click <b>Deploy</b> on a <a class="link" href="#/models">model</a>, or
        run:
      </p>
      <${Command} text="fnode service start digits --model digits@champion" />
      <p>A finished job with a <code>foundations_package_manifest.yaml</code> can be served, too:</p>
      <${Command} text="foundations serve start JOB_ID" />
    <//>
  `;
}
