// The choice between light and dark, the colours of the theme for code that draws on a canvas, and style sheets.

import { effect, signal } from '../vendor/preact.js';

/** `system`, `light` or `dark`. */
export const theme = signal(localStorage.getItem('fnode-theme') ?? 'system');
/** Colours by token. A new map replaces it when the theme changes. */
export const palette = signal(new Map());

effect(() => {
  document.documentElement.dataset.theme = theme.value;
  localStorage.setItem('fnode-theme', theme.value);
  palette.value = new Map();
});
matchMedia('(prefers-color-scheme: dark)').addEventListener('change', () => (palette.value = new Map()));

/** The current colour of a token such as `--c1`. */
export function colorOf(token) {
  const colors = palette.peek();
  if (!colors.has(token)) {
    const probe = document.body.appendChild(document.createElement('i'));
    probe.style.color = `var(${token})`;
    colors.set(token, getComputedStyle(probe).color);
    probe.remove();
  }
  return colors.get(token);
}

const styles = new Map();

/** Adds a style sheet to the page, once. Resolves when it applies. */
export function loadStyle(name) {
  const add = (onload, onerror) => {
    const href = new URL(`../styles/${name}.css`, import.meta.url);
    document.head.append(Object.assign(document.createElement('link'), { rel: 'stylesheet', href, onload, onerror }));
  };
  if (!styles.has(name)) styles.set(name, new Promise(add));
  return styles.get(name);
}
