// The list of datasets or of models. With a name in the address, it shows one of them.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { bytes, capitalized, count, plural } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { assetHref, fullName, hrefWith, param, route, setParams, useTitle } from '../../core/route.js';
import { Button, Empty, ErrorNotice, PageHead, Pending, SearchInput, Time } from '../../ui/basics.js';
import { List, NoneYet, PROJECT_COLUMN, ProjectFilter } from '../../ui/lists.js';
import { Command } from '../../ui/overlays.js';
import { Asset } from './asset.js';

const PAGE = 200;
const FIRST_STEPS = {
  dataset: [
    'A dataset is a file or a directory with a name and versions. Jobs get it on any node.',
    'fnode dataset add images ./images',
    'fnode submit --dataset images . -- python3 train.py',
  ],
  model: [
    'A model has versions and aliases, and knows the job and the data that made it. Add one in a job, or from a file:',
    'foundations.models.add("digits", "model.pkl")',
    'fnode model add digits model.pkl',
  ],
};

const name = (asset) => html`
  <span class="job-link">
    <a class="cut" href=${assetHref(asset)}>${asset.name}</a>
    <span class="faint cut wide" title=${asset.description}>${asset.description}</span>
  </span>
`;
const aliases = (asset) => html`
  <span class="row">
    ${Object.entries(asset.aliases).map(
      ([alias, label]) => html`<a class="tag" href=${assetHref(asset, label)}>@${alias} ${label}</a>`,
    )}
  </span>
`;

const COLUMNS = [
  ['Name', name, 'grow'],
  ['Aliases', aliases, 'aliases wide'],
  PROJECT_COLUMN,
  ['Owner', (asset) => asset.owner, 'muted wide'],
  ['Newest', ({ latest }) => latest.label, 'number'],
  ['Files', ({ latest }) => count(latest.files), 'number wide'],
  ['Size', ({ latest }) => bytes(latest.total_bytes), 'number'],
  ['Added', ({ latest }) => html`<${Time} at=${latest.added_unix_ms} />`, 'number muted'],
];

export default function Assets({ parts }) {
  const kind = route.value.parts[0] === 'models' ? 'model' : 'dataset';
  return parts.length ? html`<${Asset} kind=${kind} name=${parts.join('/')} />` : html`<${All} kind=${kind} />`;
}

function All({ kind }) {
  const [title, text, after] = [`${capitalized(kind)}s`, param('q'), param('after')];
  useTitle(title);
  const url = path`/${kind}s?limit=${PAGE}&project=${param('project')}&search=${text}&after=${after}`;
  const { data, error, isStale } = useGet(url, 30_000);
  if (!data) return html`<${Pending} error=${error} />`;
  const { assets, total } = data;
  const isEmpty = !total && !text && !isStale;
  const find = (q) => setParams({ q, after: '' }, { replace: true });
  const input = html`<${SearchInput} label="Name, description or tag" value=${text} delay=${150} onChange=${find} />`;
  const next =
    assets.length === PAGE && total > PAGE && hrefWith({ after: `${assets.at(-1).project}/${assets.at(-1).name}` });
  return html`
    <${PageHead} title=${title} lead=${total > PAGE && `There are ${plural(total, kind)}.`}
      ><${ProjectFilter} />${!isEmpty && input}<//
    >
    <${ErrorNotice} error=${error} />
    ${assets.length > 0 && html`<${List} columns=${COLUMNS} rows=${assets} keyOf=${fullName} />`}
    ${next && html`<a class="link" href=${next}>Show the next ones</a>`} ${isEmpty && html`<${None} kind=${kind} />`}
    ${
      !total &&
      text &&
      html`<${Empty} title="No ${kind} matches “${text}”"><${Button} onClick=${() => find('')}>Show all<//><//>`
    }
  `;
}

function None({ kind }) {
  const [text, ...commands] = FIRST_STEPS[kind];
  return html`
    <${NoneYet} what="${kind}s">
      <p>${text}</p>
      ${commands.map((command) => html`<${Command} text=${command} />`)}
    <//>
  `;
}
