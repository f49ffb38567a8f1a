// Keeps the data of the page current. Queries run again after an event of the cluster, after an action of the user,
// and at their own interval. A hidden tab sends nothing.

import { effect, signal, useLayoutEffect, useRef, useState } from '../vendor/preact.js';
import { API, get, offlineSince, session } from './api.js';

const EVENT_KINDS = ['open', 'error', 'job', 'node', 'take_over', 'changed', 'missed'];
/** Minimum time between two reloads because of events. */
const EVENT_PAUSE_MS = 1000;
/** After an event, a query rests this many times as long as it took. So a busy cluster does not keep its node busy. */
const REST_FACTOR = 10;
const RETRY_MS = 3000;

const queries = new Set();
const isVisible = signal(!document.hidden);

/** Runs all queries again that have an interval. */
export const refresh = () => queries.forEach((query) => query.run());
const notify = () => queries.forEach((query) => query.runSoon());

/**
 * Returns `{ data, error, isStale }` of `load(signal)`, and loads again when the JSON of `key` changes. The old data
 * stays meanwhile, and `isStale` is true. A falsy key loads nothing. `every` is an interval in milliseconds, or a
 * function from the data to one. Without it, the data is loaded once. `delay` postpones the first request.
 */
export function useQuery(key, load, { every, delay } = {}) {
  const id = key ? JSON.stringify(key) : '';
  const [state, setState] = useState({ id: '' });
  const latest = useRef();
  latest.current = { load, every };
  useLayoutEffect(() => {
    if (!id) return setState({ id });
    return poll(latest, delay, (result) => setState((old) => ({ data: old.data, ...result, id })));
  }, [id, Boolean(every)]);
  return { data: state.data, error: state.id === id ? state.error : undefined, isStale: state.id !== id };
}

/** Loads the response of a `GET` request. */
export const useGet = (url, every) => useQuery(url, (signal) => get(url, signal), { every });

/** Runs one query, with at most one request at a time. Returns a function that ends it. */
function poll(latest, delay, report) {
  const abort = new AbortController();
  const query = { run, runSoon };
  // `pending` is what was asked for during a request.
  let timer, isBusy, pending, restsUntil;
  function schedule(wait) {
    clearTimeout(timer);
    timer = setTimeout(run, wait);
  }
  function runSoon() {
    if (isBusy) pending ??= runSoon;
    else if (restsUntil) schedule(restsUntil - performance.now());
  }
  async function run() {
    clearTimeout(timer);
    pending = isBusy ? run : null;
    if (isBusy || document.hidden) return;
    isBusy = true;
    const start = performance.now();
    const result = await latest.current.load(abort.signal).then(
      (data) => ({ data }),
      (error) => ({ error }),
    );
    isBusy = false;
    if (abort.signal.aborted) return;
    report(result);
    const wait = intervalAfter(result, latest.current.every);
    if (!wait) return queries.delete(query);
    restsUntil = performance.now() + Math.min(wait, REST_FACTOR * (performance.now() - start));
    schedule(wait);
    pending?.();
  }
  queries.add(query);
  if (delay) schedule(delay);
  else run();
  return () => {
    abort.abort();
    clearTimeout(timer);
    queries.delete(query);
  };
}

function intervalAfter({ data, error }, every) {
  if (error) return ['bad_input', 'forbidden'].includes(error.code) ? 0 : RETRY_MS;
  return typeof every === 'function' ? every(data) : every;
}

/** A browser opens only six connections to a host. So one tab reads the events, and passes them to the others. */
export function startLiveUpdates() {
  const channel = new BroadcastChannel('fnode-events');
  channel.onmessage = notify;
  const announce = throttled(() => {
    channel.postMessage(null);
    notify();
  });
  document.addEventListener('visibilitychange', () => {
    isVisible.value = !document.hidden;
    refresh();
  });
  effect(() => {
    if (!session.value || !isVisible.value) return;
    if (offlineSince.value) {
      const timer = setInterval(() => get('/page/session').catch(() => {}), RETRY_MS);
      return () => clearInterval(timer);
    }
    const abort = new AbortController();
    const read = () => readEvents(abort.signal, announce);
    navigator.locks?.request('fnode-events', { signal: abort.signal }, read).catch(() => {});
    return () => abort.abort();
  });
}

async function readEvents(signal, onEvent) {
  if (signal.aborted) return;
  const source = new EventSource(`${API}/events`);
  for (const kind of EVENT_KINDS) source.addEventListener(kind, onEvent);
  await new Promise((resolve) => signal.addEventListener('abort', resolve));
  source.close();
}

function throttled(action) {
  let [timer, last] = [null, performance.now()];
  const run = () => {
    [timer, last] = [null, performance.now()];
    action();
  };
  return () => (timer ??= setTimeout(run, last + EVENT_PAUSE_MS - performance.now()));
}
