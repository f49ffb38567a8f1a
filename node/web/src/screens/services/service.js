// The screen of one service: its traffic, revisions and replicas, with a form to try it beside them.

import { html } from '../../vendor/preact.js';
import { Key } from '../../charts/timeline.js';
import { path } from '../../core/api.js';
import { byName, plural, sentence } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { hrefWith, jobHref, param, useTitle } from '../../core/route.js';
import { ErrorNotice, Notice, PageHead, Pending, Section, Table, Time } from '../../ui/basics.js';
import { Missing } from '../../ui/lists.js';
import { Actions } from './actions.js';
import { Chat } from './chat.js';
import { colorOf, isLive, latency, rate, revisionName } from './model.js';
import { Reports } from './reports.js';
import { Revisions } from './revisions.js';
import { State } from './state.js';
import { ProductionMetrics, Traffic, useHistory } from './traffic.js';
import { TryIt } from './try-it.js';

const NOTICES = { failing: 'failed', starting: 'warning', updating: 'warning' };

export function Service({ name }) {
  const url = path`/services/${name}`;
  const { data, error } = useGet(url, ({ service }) => (NOTICES[service.state] ? 1500 : 5000));
  const history = useHistory(url, data?.service);
  useTitle(name);
  if (error?.code === 'not_found') return html`<${Missing} title="The service ${name}" list="services" />`;
  if (!data) return html`<${Pending} error=${error} />`;
  const { service } = data;
  return html`
    <${PageHead}
      list="services"
      project=${service.project}
      title=${name}
      badge=${html`<${State} state=${service.state} isBadge />`}
      lead=${html`<${Summary} ...${data} />`}
    >
      <${Actions} url=${url} details=${data} />
    <//>
    <${ErrorNotice} error=${error} />
    ${service.reason && html`<${Reason} ...${data} />`}
    <div class="columns apart service">
      <div class="sections">
        ${service.openai?.includes('chat') && html`<${Chat} key=${name} url=${url} service=${service} />`}
        <${Traffic} ...${history} revisions=${data.revisions} />
        <${Revisions} url=${url} ...${data} />
        <${Replicas} ...${data} />
        <${ProductionMetrics} metrics=${history.data?.production_metrics ?? {}} />
        <${Reports} service=${name} />
      </div>
      <aside class="sections"><${TryIt} url=${url} ...${data} /></aside>
    </div>
  `;
}

function Summary({ service, replicas, follow }) {
  const nodes = [...new Set(replicas.filter(({ state }) => state === 'ready').map(({ node }) => node))].sort(byName);
  const places = nodes.length > 3 ? plural(nodes.length, 'node') : nodes.join(', ').replace(/, ([^,]*)$/, ' and $1');
  return html`
    <span class="summary row wrap">
      <span>by ${service.user}</span>
      ${nodes.length > 0 && html`<span>${plural(service.ready_replicas, 'replica')} on ${places}</span>`}
      ${service.state === 'idle' && html`<span>the next request starts a replica</span>`}
      ${follow && html`<span>follows its alias</span>`}
      <code>${service.url}</code>
      ${service.public && html`<span class="tag">public</span>`}
    </span>
  `;
}

const logLink = (replica, text) => html`<a class="link" href=${jobHref(replica.job, { tab: 'log' })}>${text}</a>`;

function Reason({ service, replicas }) {
  const failed = service.state === 'failing' && replicas.find(({ state }) => state === 'failed');
  return html`
    <${Notice} kind=${NOTICES[service.state] ?? 'info'}>
      ${sentence(service.reason)} ${failed && logLink(failed, 'Show the log')}
    <//>
  `;
}

function Replicas({ service, replicas }) {
  const live = replicas.filter(isLive);
  const rows = param('ended') || !live.length ? [...live, ...replicas.filter((replica) => !isLive(replica))] : live;
  const ifReady = (text) => (replica) => ['ready', 'draining'].includes(replica.state) && text(replica);
  const node = ({ node, reason }) => html`<b>${node}</b> <span class="faint" title=${reason}>${reason}</span>`;
  const columns = [
    ['State', ({ state }) => html`<${State} state=${state} />`],
    ['Node', node, 'grow'],
    ['Revision', ({ revision }) => html`<${Key} color=${colorOf(revision)}>${revisionName(revision)}<//>`],
    ['Requests/s', ifReady(({ traffic }) => rate(traffic.requests_per_s)), 'number wide'],
    ['In progress', ifReady(({ requests }) => requests), 'number wide'],
    ['p99', ifReady(({ traffic }) => latency(traffic.p99_ms)), 'number wide'],
    ['Started', (replica) => html`<${Time} at=${replica.started_unix_ms} />`, 'number muted wide'],
    ['', (replica) => logLink(replica, 'Log'), 'number'],
  ];
  const { ready_replicas: ready, min_replicas: least, max_replicas: most } = service;
  const note = `${ready} ready${least < most ? `, ${least} to ${most} by load` : ''}`;
  const hidden = replicas.length - rows.length;
  const actions = hidden > 0 && html`<a class="link" href=${hrefWith({ ended: 1 })}>Show ${hidden} that ended</a>`;
  return html`
    <${Section} title="Replicas" note=${note} actions=${actions}>
      ${
        rows.length
          ? html`<${Table} columns=${columns} rows=${rows} keyOf=${({ job }) => job} />`
          : html`<p class="hint">There is no replica.</p>`
      }
    <//>
  `;
}
