// The chat box of a service, and the same call as code. What the model writes is only ever shown as text.

import { html, useLayoutEffect, useRef, useState } from '../../vendor/preact.js';
import { maySubmit, request } from '../../core/api.js';
import { sentence } from '../../core/format.js';
import { Button, Notice, Section, Segments } from '../../ui/basics.js';
import { Command } from '../../ui/overlays.js';
import { curlCall, errorOf, piecesOf, pythonCall } from './chat-protocol.js';

/** @typedef {{question: string, content: string, reasoning: string, finish?: string, error?: string}} Turn */

const VIEWS = Object.entries({ chat: 'Chat', curl: 'curl', python: 'Python' });
const CALLS = { curl: curlCall, python: pythonCall };
/** The limits of the service end a request. */
const TIMEOUT_MS = 24 * 3600_000;
const ENDINGS = new Map([
  ['length', 'The answer has reached the maximum number of tokens.'],
  ['stopped', 'You stopped the answer.'],
]);
const BROKEN = 'The answer broke off. The log of the replica may say why.';

/** @type {(model: string, turns: Turn[], question: string, settings: Record<string, string>) => object} */
function requestOf(model, turns, question, { system, ...numbers }) {
  const earlier = turns
    .filter((it) => it.content)
    .flatMap((it) => [
      ['user', it.question],
      ['assistant', it.content],
    ]);
  const messages = [['system', system], ...earlier, ['user', question]].filter(([, content]) => content);
  const options = Object.entries(numbers).flatMap(([name, text]) => (text ? [[name, Number(text)]] : []));
  return { model, ...Object.fromEntries(options), messages: messages.map(([role, content]) => ({ role, content })) };
}

/** @type {(url: string, chat: object, signal: AbortSignal, show: (answer: Partial<Turn>) => void) => Promise<void>} */
async function answer(url, chat, signal, show) {
  const body = { path: '/v1/chat/completions', body: JSON.stringify({ ...chat, stream: true }), stream: true };
  let [content, reasoning, finish] = ['', ''];
  show({ content, reasoning });
  try {
    const response = await request('POST', `${url}/calls`, { body, signal, timeoutMs: TIMEOUT_MS });
    const status = response.headers.get('fnode-status');
    if (status >= 300) throw new Error(`Status ${status}: ${errorOf(await response.text())}`);
    for await (const piece of piecesOf(response.body)) {
      [content, reasoning, finish] = [content + piece.content, reasoning + piece.reasoning, finish ?? piece.finish];
      show({ content, reasoning });
    }
    show({ content, reasoning, finish, error: !finish && BROKEN });
  } catch (error) {
    const problem = error instanceof TypeError ? BROKEN : sentence(error.message);
    show({ content, reasoning, ...(signal.aborted ? { finish: 'stopped' } : { error: problem }) });
  }
}

/** @param {{url: string, service: {name: string, state: string, openai_url: string}}} props */
export function Chat({ url, service }) {
  const [view, setView] = useState(maySubmit() ? 'chat' : 'curl');
  const [[turns, setTurns], [draft, setDraft], [settings, setSettings]] = [useState([]), useState(''), useState({})];
  const [running, setRunning] = useState(null);
  useLayoutEffect(() => () => running?.abort(), [running]);
  async function submit(event) {
    event.preventDefault();
    if (running || !draft.trim()) return;
    const abort = new AbortController();
    setRunning(abort);
    setDraft('');
    await answer(url, requestOf(service.name, turns, draft, settings), abort.signal, (part) => {
      setTurns([...turns, { question: draft, ...part }]);
      if (part.error && !part.content) setDraft((typed) => typed || draft);
    });
    setRunning(null);
  }
  function onKeyDown(event) {
    if (event.key !== 'Enter' || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    event.target.form.requestSubmit();
  }
  const chat = html`
    <${Turns}
      turns=${turns}
      waiting=${service.ready_replicas ? 'Waiting for the model…' : 'The model is being loaded…'}
    />
    <form class="stack try" onSubmit=${submit}>
      <textarea
        aria-label="Message"
        placeholder="Write to ${service.name}"
        value=${draft}
        onKeyDown=${onKeyDown}
        onInput=${({ target }) => setDraft(target.value)}
      />
      <div class="row">
        <${Button} type="submit" icon="send" disabled=${Boolean(running) || service.state === 'stopped'}>Send<//>
        ${running && html`<${Button} onClick=${() => running.abort()}>Stop the answer<//>`}
        ${!running && turns.length > 0 && html`<${Button} kind="quiet push" onClick=${() => setTurns([])}>New chat<//>`}
      </div>
      <${Settings} settings=${settings} onChange=${setSettings} />
    </form>
  `;
  const [before, question] = draft ? [turns, draft] : [turns.slice(0, -1), turns.at(-1)?.question ?? 'Hello'];
  const code = () => html`
    <${Command} text=${CALLS[view](service.openai_url, requestOf(service.name, before, question, settings))} />
    <p class="hint">
      This works on the machine of this node. Other machines need a token in <code>FNODE_TOKEN</code>, and the address
      of a gateway with TLS.
    </p>
  `;
  const views = html`<${Segments}
    label="Chat client"
    options=${VIEWS.slice(maySubmit() ? 0 : 1)}
    value=${view}
    onChange=${setView}
  />`;
  return html`<${Section} title="Chat" actions=${views}>${view === 'chat' ? chat : code()}<//>`;
}

/** @param {{settings: Record<string, string>, onChange: (settings: Record<string, string>) => void}} props */
function Settings({ settings, onChange }) {
  const field = (label, name, tag, more) => html`
    <label class="field">
      ${label}
      <${tag}
        value=${settings[name] ?? ''}
        onInput=${({ target }) => onChange({ ...settings, [name]: target.value })}
        ...${more}
      />
    </label>
  `;
  const number = {
    type: 'number',
    placeholder: 'default',
    onInvalid: ({ target }) => (target.closest('details').open = true),
  };
  return html`
    <details class="chat-settings">
      <summary>Options</summary>
      ${field('System prompt', 'system', 'textarea')}
      <div class="row">
        ${field('Temperature', 'temperature', 'input', { ...number, min: 0, step: 'any' })}
        ${field('Maximum tokens', 'max_tokens', 'input', { ...number, min: 1 })}
      </div>
    </details>
  `;
}

/** @param {{turns: Turn[], waiting: string}} props */
function Turns({ turns, waiting }) {
  const [ref, follows] = [useRef(), useRef(true)];
  useLayoutEffect(() => void (follows.current = true), [turns.length]);
  useLayoutEffect(() => void (follows.current && ref.current?.scrollTo(0, ref.current.scrollHeight)), [turns]);
  if (!turns.length) return null;
  const onScroll = ({ target: box }) => (follows.current = box.scrollHeight - box.scrollTop - box.clientHeight < 40);
  const isOpen = ({ finish, error }) => !finish && !error;
  const noteOf = ({ finish, content, error }) =>
    ENDINGS.get(finish) ?? (!content && !error && (finish ? 'The answer has no text.' : waiting));
  const turn = (it) => html`
    <p class="question" dir="auto">${it.question}</p>
    ${it.reasoning && html`<p class="muted" dir="auto">${it.reasoning}</p>`}
    ${it.content && html`<p class="answer" dir="auto">${it.content}</p>`}
    ${noteOf(it) && html`<small>${noteOf(it)}</small>`} ${it.error && html`<${Notice} kind="failed">${it.error}<//>`}
  `;
  return html`
    <div
      class="chat"
      role="log"
      aria-label="Conversation"
      aria-busy=${turns.some(isOpen)}
      tabindex="0"
      ...${{ ref, onScroll }}
    >
      ${turns.map(turn)}
    </div>
  `;
}
