// The address after `#`. It names the screen and holds its state, so that links and the back button work.

import { signal, useLayoutEffect } from '../vendor/preact.js';

function decode(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

function read() {
  const [, path = '/', query] = location.hash.match(/^#(\/[^?]*)\??(.*)/) ?? [];
  return { path, parts: path.split('/').filter(Boolean).map(decode), params: new URLSearchParams(query) };
}

export const route = signal(read());
addEventListener('hashchange', () => (route.value = read()));

export const param = (name) => route.value.params.get(name) ?? '';
export const params = (name) => route.value.params.getAll(name);

/** Makes an address. A list repeats its parameter, and an empty value removes it from those in `start`. */
export function href(path, values = {}, start = '') {
  const query = new URLSearchParams(start);
  for (const [name, value] of Object.entries(values)) {
    query.delete(name);
    for (const item of [value].flat()) if (item || item === 0) query.append(name, item);
  }
  return `#${path}${query.size ? '?' : ''}${String(query).replace(/%3A|%2C|%2F/g, decodeURIComponent)}`;
}

/** The overview gives the jobs of closed projects ids that lead nowhere. */
export const jobHref = (id, values) => (id?.startsWith('closed-') ? undefined : href(`/job/${id}`, values));
export const sweepHref = (id) => href(`/sweep/${id}`);
export const projectHref = (name, values) => href(`/projects/${encodeURIComponent(name)}`, values);
/** `kind` is `dataset` or `model`. Without a label, the address shows the newest version. */

/** The text that means a dataset or a model in every project. */
export function fullName({ project, name }) {
  if (!project) return name;
  return name.startsWith('models:/') ? name.replace(':/', () => `:/${project}:`) : `${project}/${name}`;
}

export function assetHref(asset, label) {
  const parts = fullName(asset).split('/').map(encodeURIComponent);
  const name = asset.name.startsWith('models:/') ? parts.join('%2F') : parts.join('/');
  return href(`/${asset.kind}s/${name}`, { version: label });
}

export const serviceHref = (name) => href(`/services/${encodeURIComponent(name)}`);
export const scheduleHref = (name) => href(`/schedules/${encodeURIComponent(name)}`);
export const pipelineHref = (id) => href(`/pipelines/${encodeURIComponent(id)}`);
/** The screen of a row of the search, which may be a pipeline. */
export const experimentHref = (row) => (row.experiment?.origin === row.id ? pipelineHref(row.id) : jobHref(row.id));
export const workspaceHref = (name) => href(`/workspaces/${encodeURIComponent(name)}`);
export const compareHref = (ids, values) => href('/compare', { jobs: ids.join(), ...values });
/** The current address with some changed parameters. */
export const hrefWith = (values) => href(route.value.path, values, route.value.params);

export function go(address, { replace = false } = {}) {
  if (address !== location.hash) history[replace ? 'replaceState' : 'pushState'](null, '', address);
  route.value = read();
}

export const setParams = (values, options) => go(hrefWith(values), options);

/** Adds an item to a repeated parameter, or removes it. */
export function toggleParam(name, item) {
  const others = params(name).filter((other) => other !== item);
  setParams({ [name]: others.length < params(name).length ? others : [...others, item] });
}

export function useTitle(title) {
  useLayoutEffect(() => {
    document.title = `${title} · fnode`;
  }, [title]);
}
