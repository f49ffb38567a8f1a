// The revisions of a service with their shares of the traffic. Changed shares take effect with "Apply".

import { html, useState } from '../../vendor/preact.js';
import { Key } from '../../charts/timeline.js';
import { mayChange } from '../../core/api.js';
import { sentence, sum } from '../../core/format.js';
import { assetHref, hrefWith, param } from '../../core/route.js';
import { Button, Notice, Section, Table, Time } from '../../ui/basics.js';
import { WithJobNames } from '../../ui/job-names.js';
import { ask } from '../../ui/overlays.js';
import { useJobColumns } from '../versions/results.js';
import { colorOf, errorPercent, latency, rate, revisionName, withShare } from './model.js';

/** Older revisions are only shown while they have traffic. */
const NEWEST_SHOWN = 4;

/** The text of a revision names the project of a model, unless it is that of the service. */
function source({ source, models }, service) {
  const [, name, label] = (models.length === 1 && models[0].match(/^([^@:]+)@(.+)$/)) || [];
  const project = source.endsWith(`/${models[0]}`) ? source.split('/')[0] : service.project;
  const href = name && label !== 'mlflow' ? assetHref({ kind: 'model', project, name }, label) : undefined;
  return html`<a class=${href && 'link'} href=${href} title=${source}>${source}</a>`;
}

const name = (revision) => html`
  <span class="row">
    <${Key} color=${revision.percent || revision.is_shadow ? colorOf(revision.number) : '--line-strong'}>
      <b>${revisionName(revision.number)}</b>
    <//>
    ${revision.is_shadow && html`<span class="tag">shadow</span>`}
    ${revision.rejected && html`<span class="tag worse" title=${revision.rejected}>rejected</span>`}
  </span>
`;

function errors({ traffic }) {
  const percent = errorPercent(traffic);
  return percent === null ? '–' : html`<span class=${percent > 0 && 'worse'}>${rate(percent)} %</span>`;
}

export function Revisions({ url, service, revisions }) {
  const [draft, setDraft] = useState(null);
  const applied = Object.fromEntries(revisions.map(({ number, percent }) => [number, percent]));
  const shares = Object.fromEntries(
    revisions.map(({ number, percent }) => [number, draft ? (draft[number] ?? 0) : percent]),
  );
  const isShown = (row, at) => at < NEWEST_SHOWN || row.percent || row.current_percent || row.is_shadow || param('all');
  const rows = revisions.filter(isShown);
  const { metrics } = useJobColumns(rows, 1, { hasSteps: true });
  const total = sum(revisions, ({ number }) => shares[number]);
  const isChanged = revisions.some(({ number, percent }) => shares[number] !== percent);
  const change = (all) => {
    const traffic = Object.entries(all).map(([revision, percent]) => ({ revision: Number(revision), percent }));
    return ['PATCH', url, { traffic: traffic.filter(({ percent }) => percent > 0) }];
  };
  const apply = () =>
    ask({
      title: `Apply the shares of ${service.name}?`,
      confirm: 'Apply the shares',
      change: () => change(shares),
      after: () => setDraft(null),
      done: 'Applied the shares',
    });
  const mayEdit = mayChange(service) && revisions.length > 1;
  const share = (revision) => html`
    <${Share}
      revision=${revision}
      percent=${shares[revision.number]}
      onChange=${mayEdit && ((percent) => setDraft(withShare(shares, applied, revision.number, percent)))}
      onEnter=${() => isChanged && total === 100 && apply()}
    />
  `;
  const columns = [
    ['Revision', name],
    [
      'Runs',
      (row) => (row.models.length ? source(row, service) : html`<${WithJobNames} text=${row.source} />`),
      'from-job',
    ],
    ...metrics.map(([title, cell]) => [title, cell, 'number wide']),
    ['Share', share, 'share'],
    ['Requests/s', ({ traffic }) => rate(traffic.requests_per_s), 'number wide'],
    ['Median', ({ traffic }) => latency(traffic.median_ms), 'number wide'],
    ['p99', ({ traffic }) => latency(traffic.p99_ms), 'number wide'],
    ['Errors', errors, 'number wide'],
    ['Since', (revision) => html`<${Time} at=${revision.created_unix_ms} />`, 'number muted wide'],
  ];
  const actions = isChanged
    ? html`
        <span class=${total === 100 ? 'muted' : 'attention'} role="status">
          ${total === 100 ? 'Not applied yet' : `The sum is ${total} %, and must be 100 %`}
        </span>
        <${Button} onClick=${() => setDraft(null)}>Reset<//>
        <${Button} kind="primary" disabled=${total !== 100} onClick=${apply}>Apply<//>
      `
    : rows.length < revisions.length && html`<a class="link" href=${hrefWith({ all: 1 })}>Show older revisions</a>`;
  const [newest] = revisions;
  return html`
    <${Section} title="Revisions" note="share of the traffic" actions=${actions}>
      ${
        newest?.rejected &&
        html`<${Notice} kind="warning"
          ><b>${revisionName(newest.number)} was rejected.</b> ${sentence(newest.rejected)}<//
        >`
      }
      <div class="split" aria-hidden="true">
        ${revisions.map(({ number }) => shares[number] > 0 && part(number, shares[number]))}
      </div>
      <div class="revisions"><${Table} columns=${columns} rows=${rows} keyOf=${({ number }) => number} /></div>
    <//>
  `;
}

const part = (number, percent) => html`
  <span key=${number} class="cut" style=${{ flexGrow: percent, '--color': `var(${colorOf(number)})` }}>
    <b>${revisionName(number)}</b> ${percent} %
  </span>
`;

function Share({ revision, percent, onChange, onEnter }) {
  const now = revision.current_percent !== percent && `now ${revision.current_percent} %`;
  const note = html`<small class="wide">${percent === revision.percent ? now : `was ${revision.percent} %`}</small>`;
  if (!onChange) return html`${percent} % ${note}`;
  return html`
    <label class="row">
      <input
        type="number"
        min="0"
        max="100"
        aria-label="Share of ${revisionName(revision.number)}"
        value=${percent}
        onFocus=${(event) => event.target.select()}
        onInput=${(event) => onChange(Math.max(0, Math.min(100, Math.round(event.target.value))))}
        onKeyDown=${(event) => event.key === 'Enter' && onEnter()}
      />
      <span class="faint">%</span>
      ${note}
    </label>
  `;
}
