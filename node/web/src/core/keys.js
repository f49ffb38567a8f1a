// Keyboard shortcuts. They do nothing while the user types, or while a dialog or menu is open.

import { useLayoutEffect, useRef } from '../vendor/preact.js';

const bindings = new Set();
let prefix = '';

addEventListener('keydown', (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || document.querySelector('dialog[open], .popover')) return;
  if (event.target.closest('input:not([type=checkbox]), textarea, select')) return;
  if (event.key === 'Enter' && event.target.closest('a, button, summary')) return;
  const name = prefix + event.key;
  prefix = name === 'g' ? 'g ' : '';
  const action = [...bindings].map(({ current }) => current[name]).findLast(Boolean);
  if (!action) return;
  event.preventDefault();
  action();
});

/** Binds functions to keys such as `x`, `Escape` or `g n` while the component is shown. */
export function useKeys(actions) {
  const latest = useRef();
  latest.current = actions;
  useLayoutEffect(() => {
    bindings.add(latest);
    return () => bindings.delete(latest);
  }, []);
}
