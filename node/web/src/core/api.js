// Requests to the node, the session, and the rights of its user.

import { signal } from '../vendor/preact.js';
import { sentence } from './format.js';
import { parseResponse } from './json.js';
import { noteMessages } from './messages.js';
import { marksOf, noteAnswer } from './repeats.js';

export const API = '/api/fnode/v1';
const KEY_HEADER = 'fnode-session-key';
const TIMEOUT_MS = 60_000;
/** These requests have a body, but change nothing. */
const QUESTION = /^\/(search|curves|results|retractions\/preview|page\/login)$|\/calls$/;

/** The user, role, node and cluster. `null` without a session. */
export const session = signal(null);
/** Why there is no session: `missing`, `bad-link`, `ended`, `forbidden` or `unreachable`. */
export const loginProblem = signal(null);
/** Time of the first request that did not reach the node. `null` while the node responds. */
export const offlineSince = signal(null);

/** The projects in which the user has the level `admin`. */
const administered = signal([]);
const hasAdminScope = signal(false);

export const isOwner = () => session.value?.role === 'owner';
export const maySubmit = () => isOwner() || session.value?.role === 'submit';
export const isAdmin = () => isOwner() || Boolean(session.value?.is_admin);
export const mayManageTokens = () => isAdmin() || hasAdminScope.value;
/** Whether to offer changes of a job or another object. The node has the last word. */
export const mayChange = ({ user, project }) =>
  isAdmin() || (maySubmit() && (user === session.value.user || administered.value.includes(project)));

class ApiError extends Error {
  constructor({ code, message, hint }) {
    super([message, hint].filter(Boolean).map(sentence).join(' '));
    this.code = code;
  }
}

/** A template tag that encodes each value as one part of a URL. */
export const path = (texts, ...values) => String.raw({ raw: texts }, ...values.map(encodeURIComponent));

const isChange = (method, url) => method !== 'GET' && !QUESTION.test(url);

/** Sends a request and returns its successful `Response`. Errors have a `code` and a message for people. */
export async function request(method, url, { body, signal, isPreview, prefix = API, timeoutMs = TIMEOUT_MS } = {}) {
  const text = !isPreview && prefix === API && isChange(method, url) && JSON.stringify([method, url, body]);
  const headers = { [KEY_HEADER]: localStorage.getItem(KEY_HEADER) ?? '', ...(text && marksOf(text)) };
  if (isPreview) headers['fnode-preview'] = '1';
  if (body) headers['content-type'] = 'application/json';
  const abort = AbortSignal.any([AbortSignal.timeout(timeoutMs), signal].filter(Boolean));
  const options = { method, headers, body: JSON.stringify(body), signal: abort };
  const response = await fetch(prefix + url, options).catch((error) => {
    if (signal?.aborted) throw error;
    offlineSince.value ??= Date.now();
    throw new ApiError({ code: 'offline', message: 'the node does not respond' });
  });
  offlineSince.value = null;
  if (text) noteAnswer(text, response);
  if (response.ok) return response;
  if (response.status === 401 && prefix === API && url !== '/page/login' && session.value) endSession('ended');
  const { error } = await response.json().catch(() => ({}));
  throw new ApiError(error ?? { code: 'unknown', message: `the node answered with status ${response.status}` });
}

export async function send(method, url, body, signal, timeoutMs) {
  const response = await request(method, url, { body, signal, timeoutMs });
  const answer = parseResponse(await response.text());
  if (isChange(method, url)) noteMessages(answer, response.headers);
  return answer;
}

export const get = (url, signal) => send('GET', url, undefined, signal);
// The page shows the times of this computer. The first use of `Intl` is slow, so only a filter with a time asks it.
const zoneOf = (filter = '') =>
  /submitted|started|ended/.test(filter) ? Intl.DateTimeFormat().resolvedOptions().timeZone : undefined;
export const search = (body, signal) => send('POST', '/search', { ...body, timezone: zoneOf(body.filter) }, signal);
export const mlflow = async (method, url, body, signal) =>
  (await request(method, url, { body, signal, prefix: '/api/2.0/mlflow' })).json();

/** Reads the first `limit` bytes of a response, which may be of any size. */
export async function readBytes(url, limit, signal) {
  const response = await request('GET', url, { signal });
  const reader = response.body.getReader();
  const chunks = [];
  let size = 0;
  while (size <= limit) {
    const { done, value } = await reader.read();
    if (done) break;
    chunks.push(value);
    size += value.length;
  }
  await reader.cancel();
  const bytes = new Uint8Array(await new Blob(chunks).slice(0, limit).arrayBuffer());
  return { bytes, isCut: size > limit, headers: response.headers };
}

/** Logs in with the code of a link. Without a valid code, an earlier session continues. */
export async function startSession(code) {
  const login = code && (await send('POST', '/page/login', { code }).catch(() => null));
  if (login) localStorage.setItem(KEY_HEADER, login.key);
  try {
    session.value = await get('/page/session');
    loginProblem.value = null;
    administered.value = [];
    hasAdminScope.value = false;
    if (maySubmit() && !isAdmin()) get('/whoami').then(readLevels, () => {});
  } catch (error) {
    if (error.code === 'unauthorized') endSession(code ? 'bad-link' : 'missing');
    else endSession(error.code === 'forbidden' ? 'forbidden' : 'unreachable');
  }
}

function readLevels({ scope, user: { projects } }) {
  hasAdminScope.value = scope === 'admin';
  if (scope === 'admin') administered.value = Object.keys(projects).filter((name) => projects[name] === 'admin');
}

export async function logInWithToken(token) {
  localStorage.setItem(KEY_HEADER, (await send('POST', '/page/login', { token })).key);
  await startSession();
}

export async function logOut() {
  await send('DELETE', '/page/session');
  localStorage.removeItem(KEY_HEADER);
  endSession('ended');
}

function endSession(problem) {
  loginProblem.value = problem;
  session.value = null;
}
