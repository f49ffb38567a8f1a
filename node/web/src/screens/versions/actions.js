// What a user can change in a dataset or a model: aliases, description, tags and versions.

import { html } from '../../vendor/preact.js';
import { mayChange, maySubmit, path, send } from '../../core/api.js';
import { plural } from '../../core/format.js';
import { assetHref, fullName, go } from '../../core/route.js';
import { Button } from '../../ui/basics.js';
import { act, ask, copy, Field, Menu } from '../../ui/overlays.js';
import { askToDeploy } from '../services/deploy.js';

const isOwn = (asset) => !asset.registry && mayChange({ user: asset.owner });

export function Actions({ asset, version, url, reference }) {
  const mayDeploy = asset.kind === 'model' && maySubmit();
  const deploy = () => act(() => askToDeploy(asset, version));
  return html`
    <${Menu} icon="more" label="More actions" kind="quiet">
      <${Button} icon="copy" onClick=${() => copy(reference)}>Copy the reference<//>
      <${Button} icon="copy" onClick=${() => copy(version.hash)}>Copy the hash<//>
      ${
        isOwn(asset) &&
        html`
          <${Button} icon="edit" onClick=${() => move(asset, url)}>Move to another project<//>
          ${
            asset.versions > 1 &&
            html`<${Button} icon="trash" kind="danger" onClick=${() => remove(asset, version.label)}
              >Remove ${version.label}<//
            >`
          }
          <${Button} icon="trash" kind="danger" onClick=${() => remove(asset)}>Remove the ${asset.kind}<//>
        `
      }
    <//>
    ${isOwn(asset) && html`<${Button} icon="edit" onClick=${() => edit(asset, url)}>Edit<//>`}
    ${mayDeploy && html`<${Button} kind="primary" onClick=${deploy}>Deploy ${version.label}<//>`}
  `;
}

function edit({ name, description, tags }, url) {
  ask({
    title: `Edit ${name}`,
    fields: html`
      <${Field} label="Description" name="description" rows="3" value=${description} />
      <${Field} label="Tags" name="tags" value=${tags.join(', ')} hint="Separated by commas." />
    `,
    confirm: 'Save',
    run({ description, tags }, changed) {
      const names = tags.split(',').map((tag) => tag.trim());
      const all = Object.entries({ description, tags: names.filter(Boolean) });
      return send('PATCH', url, Object.fromEntries(all.filter(([name]) => changed.has(name))));
    },
  });
}

function move(asset, url) {
  ask({
    title: 'Move to another project',
    text: 'All readers of that project can then read all versions. Jobs, schedules and services keep using them.',
    fields: html`<${Field} label="Project" name="project" value=${asset.project} required />`,
    confirm: 'Move',
    run: async ({ project }) => go(assetHref(await send('PATCH', url, { project: project.trim() }))),
  });
}

/** Without a label, all versions are removed. */
function remove(asset, label) {
  const { kind, name, versions } = asset;
  const isAll = !label;
  const selector = isAll ? '' : `@${label}`;
  const reference = fullName(asset) + selector;
  ask({
    title: `Remove ${name}${selector}?`,
    text: 'Its files are removed for everybody. This cannot be undone.',
    confirm: `Remove ${plural(isAll ? versions : 1, 'version')}`,
    isDangerous: true,
    change: () => ['DELETE', path`/${kind}s/${reference}`],
    after: () => go(isAll ? `#/${kind}s` : assetHref(asset)),
  });
}

export function Aliases({ asset, version, url }) {
  const set = (alias) => send('PATCH', url, { set_aliases: [alias] });
  const unset = (alias) => () =>
    act(
      () => send('PATCH', url, { remove_aliases: [alias] }),
      `Removed @${alias}`,
      () => set(alias),
    );
  const others = Object.entries(asset.aliases).filter(([, label]) => label !== version.label);
  const places = others.map(([alias, label]) => `@${alias} is ${label}`).join(', ');
  const add = () =>
    ask({
      title: `Point an alias to ${version.label}`,
      text: 'An alias that exists is moved. Services that follow it are then updated.',
      fields: html`
        <${Field} label="Alias" name="alias" placeholder="champion" required />
        ${others.length > 0 && html`<small>Now ${places}.</small>`}
      `,
      confirm: 'Set the alias',
      run: ({ alias }) => set(alias.trim().replace(/^@/, '')),
    });
  const chip = (alias) => html`
    <span class="chip" key=${alias}>
      <span class="cut">@${alias}</span>
      ${
        isOwn(asset) &&
        html`<${Button} kind="quiet small" icon="close" label="Remove @${alias}" onClick=${unset(alias)} />`
      }
    </span>
  `;
  if (!isOwn(asset) && !version.aliases.length) return null;
  return html`
    <div class="row wrap alias-bar">
      ${version.aliases.map(chip)}
      ${isOwn(asset) && html`<${Button} kind="small" icon="tag" onClick=${add}>Set an alias<//>`}
    </div>
  `;
}
