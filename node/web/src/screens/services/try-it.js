// A form that sends one request to a service. The node forwards it, because a service has another origin than the page.

import { html, useState } from '../../vendor/preact.js';
import { maySubmit, send } from '../../core/api.js';
import { Bar, Button, Notice, Section, Segments } from '../../ui/basics.js';
import { Command } from '../../ui/overlays.js';
import { Choice } from '../../ui/choice.js';
import { isLive, latency, revisionName } from './model.js';
import { bodyOf, curlCode, exampleText, indented, parse, pythonCode, scoresOf } from './request.js';

const VIEWS = Object.entries({ form: 'Form', curl: 'curl', python: 'Python' });
const CODES = { curl: curlCode, python: pythonCode };
const SHOWN_MAX = 20_000;
/** The choice for a path and a body that the user writes. No entrypoint has this name. */
const OTHER = '/';

function Input({ label, note, onInput, ...rest }) {
  return html`
    <label class="field">
      <span><b>${label}</b> <small>${note}</small></span>
      <textarea
        class="mono"
        rows="1"
        aria-label=${label}
        spellcheck=${false}
        onInput=${(event) => onInput(event.target.value)}
        ...${rest}
      />
    </label>
  `;
}

export function TryIt({ url, service, entrypoints, revisions, replicas }) {
  const [state, setState] = useState({ view: 'form', revision: '', body: '', texts: {} });
  const change = (changes) => setState((old) => ({ ...old, ...changes }));
  const name = state.name ?? (entrypoints.find(({ name }) => name === 'predict') ?? entrypoints[0])?.name ?? OTHER;
  const entrypoint = entrypoints.find((entrypoint) => entrypoint.name === name);
  const textOf = (parameter) => state.texts[parameter.name] ?? exampleText(parameter);
  const path = entrypoint ? `/${name}` : (state.path ?? '/');
  const body = entrypoint ? bodyOf(entrypoint.parameters, textOf) : state.body.trim();
  const running = revisions.filter(({ number }) => replicas.some((it) => isLive(it) && it.revision === number));
  const revision = running.some(({ number }) => number === Number(state.revision)) ? state.revision : '';
  async function submit(event) {
    event.preventDefault();
    if (body && parse(body) === undefined) return change({ error: 'This is not JSON. Check the brackets and commas.' });
    change({ isBusy: true });
    const result = await send('POST', `${url}/calls`, { path, body, revision: Number(revision) || null }).then(
      (response) => ({ response, error: null }),
      (error) => ({ response: null, error: error.message }),
    );
    change({ ...result, isBusy: false });
  }
  function onKeyDown(event) {
    if (event.key === 'Enter' && (event.ctrlKey || event.metaKey) && !state.isBusy) event.currentTarget.requestSubmit();
  }
  const argument = (parameter) => html`
    <${Input}
      key=${parameter.name}
      label=${parameter.name}
      note=${[parameter.annotation, !parameter.required && 'optional'].filter(Boolean).join(', ')}
      required=${parameter.required}
      value=${textOf(parameter)}
      onInput=${(text) => change({ texts: { ...state.texts, [parameter.name]: text } })}
    />
  `;
  const free = html`
    <${Input} label="Path" required value=${path} onInput=${(path) => change({ name, path: path.trim() })} />
    <${Input}
      label="Body"
      note="JSON. Without it, the request is a GET."
      value=${state.body}
      onInput=${(body) => change({ name, body })}
    />
  `;
  const routes = [...entrypoints.map(({ name }) => [name, `POST /${name}`]), [OTHER, 'Another path']];
  const targets = [
    ['', 'By share'],
    ...running.map(({ number, source }) => [number, `${revisionName(number)}, ${source}`]),
  ];
  const choice = (label, key, options, value) =>
    html`<${Choice} ...${{ label, options, value }} onChange=${(event) => change({ [key]: event.target.value })} />`;
  const view = maySubmit() || state.view !== 'form' ? state.view : 'curl';
  const views = html`<${Segments}
    label="Client"
    options=${VIEWS.slice(maySubmit() ? 0 : 1)}
    value=${view}
    onChange=${(view) => change({ view })}
  />`;
  const form = html`
    <form class="stack try" onSubmit=${submit} onKeyDown=${onKeyDown}>
      <div class="row">
        ${entrypoints.length > 0 && choice('Route', 'name', routes, name)}
        ${choice('Revision', 'revision', targets, revision)}
      </div>
      ${entrypoint?.description && html`<p class="muted">${entrypoint.description}</p>`}
      ${entrypoint ? entrypoint.parameters.map(argument) : free}
      <div class="row">
        <${Button} type="submit" icon="send" disabled=${state.isBusy || service.state === 'stopped'}>Send<//>
        <kbd class="wide">Ctrl ↵</kbd>
      </div>
      ${state.error && html`<${Notice} kind="failed">${state.error}<//>`}
    </form>
  `;
  const code = () => html`
    <${Command} text=${CODES[view]({ url: service.url + path, body, revision })} />
    <p class="hint">
      This works on any node.
      ${service.public && html`Other machines also send <code>Authorization: Bearer TOKEN</code>.`}
    </p>
  `;
  return html`
    <${Section} title="Try it" actions=${views}>${view === 'form' ? form : code()}<//>
    <div aria-live="polite">${state.response && html`<${Response} ...${state.response} />`}</div>
  `;
}

function Response({ status, body, revision, duration_ms: took }) {
  const scores = status < 400 && scoresOf(parse(body));
  const facts = html`
    <span class=${status < 400 ? 'muted' : 'worse'}>
      ${[`Status ${status}`, latency(took), revision && revisionName(revision)].filter(Boolean).join(', ')}
    </span>
  `;
  const score = ([label, share], at) => html`
    <div>
      <span class="cut">${label}</span>
      <${Bar} share=${share} kind=${!at && 'running'} />
      <span class="number">${(100 * share).toFixed(1)} %</span>
    </div>
  `;
  return html`
    <${Section} title="Response" actions=${facts}>
      <pre class="response" tabindex="0">${indented(body.slice(0, SHOWN_MAX))}</pre>
      ${body.length > SHOWN_MAX && html`<p class="hint">This is only the beginning of the response.</p>`}
      ${scores && html`<div class="scores">${scores.map(score)}</div>`}
    <//>
  `;
}
