// The dialogs that start a service, or add a revision to one. The screens of models and jobs use them, too.

import { html, useState } from '../../vendor/preact.js';
import { get, mayChange, path, send } from '../../core/api.js';
import { fullName, go, serviceHref } from '../../core/route.js';
import { Choice } from '../../ui/choice.js';
import { ask, Field } from '../../ui/overlays.js';

const ROLLOUTS = [
  ['100', 'All requests, as soon as it is ready'],
  ['50', '50 % of the requests'],
  ['10', '10 % of the requests'],
  ['1', '1 % of the requests'],
  ['shadow', 'Only copies of the requests'],
];

export const Rollout = () => html`<${Choice} label="The new revision gets" name="rollout" options=${ROLLOUTS} />`;

/** The request that adds a revision. */
export function newRevision(name, update, rollout) {
  const share = rollout === 'shadow' ? { shadow: true } : { canary_percent: Number(rollout) };
  return ['POST', path`/services/${name}/revisions`, { ...update, ...share }];
}

async function start(name, revision, settings) {
  const { service } = await send('POST', '/services', { name: name.trim(), revision, settings });
  go(serviceHref(service.name));
}

function Target({ services, first, name, aliases }) {
  const [target, setTarget] = useState(first);
  const options = [
    ['', 'A new service'],
    ...services.map(({ name, source }) => [name, `${name}, which runs ${source}`]),
  ];
  const updates = [['', 'Keep this version'], ...aliases.map((alias) => [alias, `Follow @${alias} when it moves`])];
  const choose = (event) => setTarget(event.target.value);
  const chooser = html`<${Choice}
    label="Service"
    name="target"
    options=${options}
    value=${target}
    onChange=${choose}
  />`;
  return html`
    ${services.length > 0 && chooser}
    ${target ? html`<${Rollout} />` : html`<${Field} label="Name" name="name" value=${name} required />`}
    ${!target && aliases.length > 0 && html`<${Choice} label="Updates" name="alias" options=${updates} />`}
  `;
}

/** A service that already runs the model is chosen at first. */
export async function askToDeploy(asset, { label, aliases }) {
  const model = fullName(asset);
  const reference = `${model}@${label}`;
  const services = (await get('/services')).services.filter(mayChange);
  const runsIt = ({ source, project }) =>
    source.split(', ').some((one) => one.startsWith(`${project === asset.project ? asset.name : model}@`));
  const first = services.find(runsIt)?.name ?? '';
  const name = asset.name.toLowerCase().replace(/[^a-z0-9]+/g, '-');
  const revision = { models: [reference] };
  const update = ({ target, rollout }) =>
    target ? newRevision(target, { revision, keep_other_models: true }, rollout) : null;
  ask({
    title: `Deploy ${asset.name}@${label}`,
    fields: html`<${Target} services=${services} first=${first} name=${name} aliases=${aliases} />`,
    confirm: 'Deploy',
    change: update,
    run({ target, name, rollout, alias }) {
      if (target) return send(...update({ target, rollout })).then(() => go(serviceHref(target)));
      return alias ? start(name, { models: [`${model}@${alias}`] }, { follow: true }) : start(name, revision);
    },
  });
}

export function askToServe(job) {
  ask({
    title: 'Serve the package of this job',
    text: html`The job needs a <code>foundations_package_manifest.yaml</code>. Its entrypoints become routes.`,
    fields: html`<${Field} label="Name" name="name" hint="Optional." />`,
    confirm: 'Start the service',
    run: ({ name }) => start(name, { from_job: job.id }),
  });
}
