// Everything that floats above a screen: dialogs, menus, and toasts that report the result of an action.

import { html, signal, useLayoutEffect, useRef, useState } from '../vendor/preact.js';
import { session } from '../core/api.js';
import { refresh } from '../core/live.js';
import { Button, Notice } from './basics.js';
import { StateIcon } from './icons.js';

const TOAST_MS = 8000;
const TOASTS_MAX = 3;
const toasts = signal([]);
const dialog = signal(null);

const dismiss = (entry) => (toasts.value = toasts.value.filter((other) => other !== entry));

/** Shows a message. An error stays until it is closed. */
export function toast(text, { isError, undo } = {}) {
  const entry = { text, isError, undo };
  toasts.value = [...toasts.value, entry].slice(-TOASTS_MAX);
  if (!isError) setTimeout(() => dismiss(entry), TOAST_MS);
}

/** Runs an action, reports its result, and reloads the data of the page. */
export async function act(run, done, undo) {
  try {
    await run();
    if (done) toast(done, { undo });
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

/** Opens a dialog with a form. `run` gets the values of its fields. If it throws, the dialog shows the error. */
export const ask = ({ title, ...form }) => openDialog(title, html`<${Form} ...${form} />`);

/** Asks before something is stopped. `what` completes the text of the button. */
export function confirmStop(name, what, text, run) {
  ask({ title: `Stop ${name}?`, text, confirm: `Stop ${what}`, isDangerous: true, run, done: `Stopping ${name}` });
}

/** Like `confirmStop`, for a removal. */
export function confirmRemoval(name, what, text, run) {
  ask({ title: `Remove ${name}?`, text, confirm: `Remove ${what}`, isDangerous: true, run, done: `Removed ${name}` });
}

function Form({ text, fields, confirm, isDangerous, run, done }) {
  const [{ isBusy, error }, setState] = useState({});
  async function submit(event) {
    event.preventDefault();
    const own = dialog.value;
    setState({ isBusy: true });
    try {
      await run(Object.fromEntries(new FormData(event.target)));
      if (dialog.value === own) closeDialog();
      if (done) toast(done);
    } catch (error) {
      if (dialog.value === own) setState({ error });
      else toast(error.message, { isError: true });
    }
    refresh();
  }
  return html`
    <form class="stack" onSubmit=${submit}>
      ${text && html`<p class="muted">${text}</p>`} ${fields}
      ${error && html`<${Notice} kind="failed">${error.message}<//>`}
      <footer class="row push">
        <${Button} onClick=${closeDialog}>Cancel<//>
        <${Button} type="submit" kind=${isDangerous ? 'primary danger' : 'primary'} disabled=${isBusy}>${confirm}<//>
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
      <${StateIcon} state=${entry.isError ? 'failed' : 'completed'} />
      <span>${entry.text}</span>
      ${entry.undo && html`<button class="link" onClick=${undo}>Undo</button>`}
      <${Button} icon="close" label="Dismiss" kind="quiet small push" onClick=${() => dismiss(entry)} />
    </div>
  `;
}

export function Overlays() {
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
