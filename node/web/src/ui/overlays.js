// Everything that floats above a screen: dialogs, menus, and toasts that report the result of an action.

import { html, signal, useLayoutEffect, useRef, useState } from '../vendor/preact.js';
import { send, session } from '../core/api.js';
import { sentence } from '../core/format.js';
import { refresh } from '../core/live.js';
import { takeMessages } from '../core/messages.js';
import { Button, Notice } from './basics.js';
import { Effects, isOutdated } from './effects.js';
import { StateIcon } from './icons.js';

const TOAST_MS = 8000;
const FRESH_MS = 2000;
const TOASTS_MAX = 3;
const toasts = signal([]);
const dialog = signal(null);

const dismiss = (entry) => (toasts.value = toasts.value.filter((other) => other !== entry));

/** Shows a message. An error or a warning stays until it is closed, or until the user leaves the screen. */
export function toast(text, { isError, isWarning, detail, undo } = {}) {
  const entry = { text, isError, isWarning, detail, undo, shownAt: Date.now() };
  toasts.value = [...toasts.value, entry].slice(-TOASTS_MAX);
  if (!isError && !isWarning) setTimeout(() => dismiss(entry), TOAST_MS);
}

/** An action may open another screen, and its message comes along. */
function dismissOld() {
  toasts.value = toasts.value.filter((it) => !(it.isError || it.isWarning) || Date.now() - it.shownAt < FRESH_MS);
}

/** Reports an action with all that the node has said about it. Many jobs share one sentence. */
function report(done, undo) {
  const { results, warnings } = takeMessages();
  const said = results.length === 1 ? sentence(results[0]) : undefined;
  if (done ?? said) toast(done ?? said, { detail: done && said, undo });
  for (const warning of warnings) toast(sentence(warning), { isWarning: true });
}

/** Runs an action, reports its result, and reloads the data of the page. */
export async function act(run, done, undo) {
  takeMessages();
  try {
    await run();
    report(done, undo);
  } catch (error) {
    toast(error.message, { isError: true });
  }
  refresh();
}

export const copy = (text) => act(() => navigator.clipboard.writeText(text), 'Copied');

/** Copies the address of this screen in a form that works on other machines, if the node has one. */
export function copyLink() {
  const origin = location.protocol === 'https:' ? location.origin : session.value.lab_url;
  const hint = 'Copied. The web UI is not open to the lab, so a colleague opens it on a node with: fnode page LINK';
  return act(
    () => navigator.clipboard.writeText(`${origin ?? location.origin}/${location.hash}`),
    origin ? 'Copied' : hint,
  );
}

export function Command({ text }) {
  return html`
    <div class="command">
      <code>${text}</code>
      <${Button} icon="copy" label="Copy" kind="quiet small" onClick=${() => copy(text)} />
    </div>
  `;
}

export const openDialog = (title, content) => (dialog.value = { title, content });
export const closeDialog = () => (dialog.value = null);

/**
 * Opens a dialog with a form. `run` gets the values of its fields, and the set of the names of those that the user has
 * changed. If it throws, the dialog shows the error. `change` gets the same, and returns the request as its method,
 * address and body. The dialog then shows the effects of that request, and without `run` also sends it.
 */
export const ask = ({ title, ...form }) => openDialog(title, html`<${Form} ...${form} />`);

/** Asks before something is stopped. `what` completes the text of the button. `how` has `run` or `change`. */
export function confirmStop(name, what, text, how) {
  ask({ title: `Stop ${name}?`, text, confirm: `Stop ${what}`, isDangerous: true, done: `Stopping ${name}`, ...how });
}

/** Like `confirmStop`, for a removal. */
export function confirmRemoval(name, what, text, how) {
  ask({
    title: `Remove ${name}?`,
    text,
    confirm: `Remove ${what}`,
    isDangerous: true,
    done: `Removed ${name}`,
    ...how,
  });
}

/** `after` gets the answer of the node. */
function Form({ text, fields, confirm, isDangerous, change, run, after, done }) {
  const [{ isBusy, error }, setState] = useState({});
  const [previewed, setPreviewed] = useState();
  const [isShown, setShown] = useState(!change);
  const [round, setRound] = useState(0);
  const [form, first, shown] = [useRef(), useRef(), useRef({})];
  function read() {
    const values = Object.fromEntries(new FormData(form.current));
    first.current ??= values;
    const names = Object.keys({ ...first.current, ...values });
    return [values, new Set(names.filter((name) => values[name] !== first.current[name]))];
  }
  function preview() {
    const input = read();
    try {
      setPreviewed(change && form.current.matches(':valid') ? change(...input) : null);
    } catch {
      // The button reports what is wrong with the input.
      setPreviewed(null);
    }
  }
  useLayoutEffect(preview, []);
  function onInput() {
    if (error) setState({});
    // A choice may add or remove other fields.
    if (change) setTimeout(() => form.current && preview());
  }
  async function submit(event) {
    event.preventDefault();
    const own = dialog.value;
    setState({ isBusy: true });
    takeMessages();
    try {
      if (change && (await isOutdated(change(...read()), shown.current))) {
        setShown(false);
        setRound(round + 1);
        throw new Error('Something has changed meanwhile, so nothing was done. Check the effects, and confirm again.');
      }
      const answer = await (run ? run(...read()) : send(...change(...read())));
      after?.(answer);
      if (dialog.value === own) closeDialog();
      report(done);
    } catch (error) {
      if (dialog.value === own) setState({ error });
      else toast(error.message, { isError: true });
    }
    refresh();
  }
  function onShown(effects) {
    shown.current = { change: previewed, effects };
    setShown(true);
  }
  const effects = { change: previewed, isRefused: Boolean(error), onShown };
  return html`
    <form class="stack" ref=${form} onSubmit=${submit} onInput=${onInput}>
      ${text && html`<p class="muted">${text}</p>`} ${fields}
      ${change && previewed !== undefined && html`<${Effects} key=${round} ...${effects} />`}
      ${error && html`<${Notice} kind="failed">${error.message}<//>`}
      <footer class="row push">
        <${Button} onClick=${closeDialog}>Cancel<//>
        <${Button}
          type="submit"
          kind=${isDangerous ? 'primary danger' : 'primary'}
          disabled=${isBusy || (isDangerous && !isShown)}
          >${confirm}<//
        >
      </footer>
    </form>
  `;
}

/** A field of a form. With `rows`, it has several lines. */
export function Field({ label, hint, value = '', ...rest }) {
  return html`
    <label class="field">
      ${label}
      <${rest.rows ? 'textarea' : 'input'} aria-label=${label} defaultValue=${value} autocomplete="off" ...${rest} />
      ${hint && html`<small>${hint}</small>`}
    </label>
  `;
}

function Dialog({ title, content }) {
  const ref = useRef();
  useLayoutEffect(() => {
    const element = ref.current;
    element.showModal();
    return () => element.close();
  }, []);
  return html`
    <dialog ref=${ref} aria-label=${title} onCancel=${closeDialog}>
      <h2>${title}</h2>
      ${content}
      <${Button} icon="close" label="Close" kind="quiet small" onClick=${closeDialog} />
    </dialog>
  `;
}

function Toast({ entry }) {
  function undo() {
    dismiss(entry);
    act(entry.undo);
  }
  return html`
    <div class="toast row">
      <${StateIcon} state=${entry.isError ? 'failed' : entry.isWarning ? 'warning' : 'completed'} />
      <span><span>${entry.text}</span>${entry.detail && html`<small class="muted">${entry.detail}</small>`}</span>
      ${entry.undo && html`<button class="link" onClick=${undo}>Undo</button>`}
      <${Button} icon="close" label="Dismiss" kind="quiet small push" onClick=${() => dismiss(entry)} />
    </div>
  `;
}

export function Overlays() {
  useLayoutEffect(() => {
    addEventListener('hashchange', dismissOld);
    return () => removeEventListener('hashchange', dismissOld);
  }, []);
  return html`
    ${dialog.value && html`<${Dialog} key=${dialog.value.title} ...${dialog.value} />`}
    <div class="toasts" aria-live="polite">${toasts.value.map((entry) => html`<${Toast} entry=${entry} />`)}</div>
  `;
}

/** A button that opens a panel. `content` renders the panel, and gets a function that closes it. */
export function Popover({ text, content, ...button }) {
  const [isOpen, setOpen] = useState(false);
  const ref = useRef();
  function close() {
    ref.current?.firstChild.focus();
    setOpen(false);
  }
  useLayoutEffect(() => {
    if (!isOpen) return;
    const panel = ref.current.lastChild;
    const overhang = panel.getBoundingClientRect().right - document.documentElement.clientWidth + 16;
    panel.style.left = `${-Math.max(0, overhang)}px`;
    panel.querySelector('input, select, button, a')?.focus();
    const abort = new AbortController();
    const options = { signal: abort.signal };
    addEventListener('pointerdown', (event) => ref.current.contains(event.target) || setOpen(false), options);
    addEventListener('keydown', (event) => event.key === 'Escape' && close(), options);
    return () => abort.abort();
  }, [isOpen]);
  return html`
    <div class="anchor" ref=${ref}>
      <${Button} ...${button} aria-expanded=${isOpen} onClick=${() => setOpen(!isOpen)}>${text}<//>
      ${isOpen && html`<div class="popover">${content(close)}</div>`}
    </div>
  `;
}

/** A popover with a list of buttons. It closes when one is used. */
export function Menu({ children, ...button }) {
  return html`
    <${Popover} ...${button} content=${(close) => html`<div class="menu" onClick=${close}>${children}</div>`} />
  `;
}
