// The buttons of a service. Only its user and the owner of the node can change it.

import { html } from '../../vendor/preact.js';
import { mayChange, send } from '../../core/api.js';
import { useKeys } from '../../core/keys.js';
import { go } from '../../core/route.js';
import { Button } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { act, ask, confirmRemoval, confirmStop, copy, Field, Menu } from '../../ui/overlays.js';
import { newRevision, Rollout } from './deploy.js';
import { revisionName } from './model.js';

export function Actions({ url, details }) {
  const { service, revisions } = details;
  const [isOwn, isStopped] = [mayChange(service), service.state === 'stopped'];
  const stop = isOwn && !isStopped && (() => askToStop(url, service));
  const start = () => act(() => send('PATCH', url, { stopped: false }), `Starting ${service.name}`);
  const rollBack = () => askToRollBack(url, details);
  const toggle = (setting, on, off) => html`
    <${Button} onClick=${() => act(() => send('PATCH', url, { [setting]: !details[setting] }), 'Saved')}>
      ${details[setting] ? off : on}
    <//>
  `;
  useKeys({ s: stop });
  return html`
    <${Menu} icon="more" label="More actions" kind="quiet">
      <${Button} onClick=${() => copy(service.url)}>Copy the address<//>
      ${
        isOwn &&
        html`
          ${toggle('auto_rollback', 'Turn automatic rollback on', 'Turn automatic rollback off')}
          ${revisions[0].models.length > 0 && toggle('follow', 'Follow the alias', 'Stop following the alias')}
          <${Button} kind="danger" onClick=${() => askToRemove(url, service)}>Remove<//>
        `
      }
    <//>
    ${
      isOwn &&
      html`
        <${Button} onClick=${() => askToScale(url, details)}>Scale<//>
        ${revisions.length > 1 && html`<${Button} icon="again" onClick=${rollBack}>Roll back<//>`}
        <${Button} icon="plus" onClick=${() => askToUpdate(details)}>Add a revision<//>
        ${isStopped && html`<${Button} icon="play" kind="primary" onClick=${start}>Start<//>`}
      `
    }
    ${stop && html`<${Button} icon="stopped" kind="danger" onClick=${stop}>Stop<//>`}
  `;
}

function askToStop(url, { name }) {
  const text = 'Its replicas finish their requests. You can start it again.';
  confirmStop(name, 'the service', text, { change: () => ['PATCH', url, { stopped: true }] });
}

function askToRemove(url, { name }) {
  const text = 'Models and jobs stay. This cannot be undone.';
  confirmRemoval(name, 'the service', text, { change: () => ['DELETE', url], after: () => go('#/services') });
}

function askToScale(url, { service, target_requests: target, idle_s: idle }) {
  const number = (label, name, value, min, hint) =>
    html`<${Field} type="number" required ...${{ label, name, value, min, hint }} />`;
  ask({
    title: `Scale ${service.name}`,
    text: 'With a minimum of 0, an idle service frees its resources, and the next request waits for a replica.',
    fields: html`
      <div class="row">
        ${number('Minimum replicas', 'min_replicas', service.min_replicas, 0)}
        ${number('Maximum replicas', 'max_replicas', service.max_replicas, 1)}
      </div>
      <div class="row">
        ${number('Requests in each replica', 'target_requests', target, 1, 'Above this, more replicas start.')}
        ${number('Idle seconds', 'idle_s', idle, 1, 'After this, spare replicas stop.')}
      </div>
    `,
    confirm: 'Scale',
    change: (values, changed) => ['PATCH', url, Object.fromEntries([...changed].map((key) => [key, +values[key]]))],
    done: `Scaling ${service.name}`,
  });
}

function askToRollBack(url, { service, revisions }) {
  const others = revisions.filter(({ percent }) => percent < 100);
  const options = others.map(({ number, source }) => [number, `${revisionName(number)}, which runs ${source}`]);
  ask({
    title: `Roll ${service.name} back`,
    text: 'The revision gets all requests as soon as it is ready.',
    fields: html`<${Choice}
      label="Revision"
      name="to"
      options=${[['', 'The one before the last update'], ...options]}
    />`,
    confirm: 'Roll back',
    change: ({ to }) => ['POST', `${url}/rollback`, to ? { revision: Number(to) } : {}],
    done: `Rolling ${service.name} back`,
  });
}

function askToUpdate({ service, revisions }) {
  const { references, job } = revisions.find((it) => it.percent || it.is_shadow) ?? revisions[0];
  const source = references.length
    ? html`<${Field}
        label="Models"
        name="models"
        value=${references.join(' ')}
        hint="For example digits@v3."
        required
      />`
    : html`<${Field} label="Id of a finished job" name="job" placeholder=${job} hint="Empty: the same files." />`;
  const revisionOf = ({ models, job }, changed) =>
    changed.has('models') ? { models: models.trim().split(/[\s,]+/) } : { from_job: job?.trim() };
  ask({
    title: `Add a revision to ${service.name}`,
    text: 'It starts beside the present one, with the same resources and limits.',
    fields: html`${source}<${Rollout} />`,
    confirm: 'Add the revision',
    change: (values, changed) => newRevision(service.name, { revision: revisionOf(values, changed) }, values.rollout),
    done: 'Added the revision',
  });
}
