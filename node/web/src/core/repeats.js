// Lets a request take effect once, although the user sends it again after a lost answer. It then has the same id.

/** A job gets the id of its request, and with it the time. A clock that differs by more is corrected. */
const CLOCK_TOLERANCE_MS = 5000;

/** @type {Map<string, string>} The ids of the requests without an answer, by their whole text. */
const unanswered = new Map();
let clockErrorMs = 0;

/** @returns {string} a UUID of version 7 */
function newId() {
  const time = (Date.now() - clockErrorMs).toString(16).padStart(12, '0');
  const random = Array.from(crypto.getRandomValues(new Uint8Array(18)), (byte) => (byte % 16).toString(16)).join('');
  return `${time.slice(0, 8)}-${time.slice(8)}-7${random.slice(0, 3)}-8${random.slice(3, 6)}-${random.slice(6)}`;
}

/**
 * Call it before a change is sent.
 * @param {string} request its method, address and body
 * @returns {Record<string, string>} its headers
 */
export function marksOf(request) {
  const earlier = unanswered.get(request);
  const id = earlier ?? newId();
  unanswered.set(request, id);
  return { 'fnode-request': id, ...(earlier && { 'fnode-repeated': '1' }) };
}

/**
 * @param {string} request
 * @param {Response} response
 */
export function noteAnswer(request, response) {
  unanswered.delete(request);
  const error = Date.now() - Date.parse(response.headers.get('date') ?? '');
  clockErrorMs = Math.abs(error) > CLOCK_TOLERANCE_MS ? error : 0;
}
