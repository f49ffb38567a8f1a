// Texts for numbers, sizes and times. Pure functions. They avoid `Intl`, whose first use delays the first view.

const DAY_MS = 86_400_000;
const UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'];
const NOT_FINITE = { nan: 'NaN', inf: '∞', '-inf': '-∞' };

const twoDigits = (number) => String(number).padStart(2, '0');

export const count = (number) => String(number).replace(/^-?\d+/, (whole) => whole.replace(/\B(?=(\d{3})+$)/g, ','));
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? '' : 's'}`;
export const cpus = (milli) => plural(milli / 1000, 'CPU');
export const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
export const sentence = (text) => text && capitalized(text) + (/[.!?]$/.test(text) ? '' : '.');
export const sum = (items, pick) => items.reduce((total, item) => total + pick(item), 0);

export function bytes(size) {
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), UNITS.length - 1);
  const scaled = size / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 10 ? 1 : 0))} ${UNITS[power]}`;
}

export function duration(ms) {
  const seconds = Math.round(ms / 1000);
  const [minutes, hours] = [Math.floor(seconds / 60), Math.floor(seconds / 3600)];
  if (ms < 1000) return `${Math.max(0, Math.round(ms))} ms`;
  if (seconds < 60) return `${seconds} s`;
  if (minutes < 10) return `${minutes} min ${twoDigits(seconds % 60)} s`;
  if (hours < 1) return `${minutes} min`;
  return hours < 48 ? `${hours} h ${twoDigits(minutes % 60)} min` : `${Math.floor(hours / 24)} d ${hours % 24} h`;
}

/** A duration that somebody has chosen, such as `7 days`. */
export function period(seconds) {
  const units = Object.entries({ day: 86_400, hour: 3600, minute: 60, second: 1 });
  const [unit, size] = units.find(([, size]) => seconds % size === 0);
  return plural(seconds / size, unit);
}

/** A duration that is only an estimate. */
export function roughly(ms) {
  const minutes = Math.round(ms / 60_000);
  if (ms < 60_000) return 'under 1 min';
  if (minutes < 100) return `about ${minutes} min`;
  return minutes < 2880 ? `about ${Math.round(minutes / 60)} h` : `about ${Math.round(ms / DAY_MS)} d`;
}

export const clock = (unixMs) => new Date(unixMs).toTimeString().slice(0, 5);
export const exactTime = (unixMs) => String(new Date(unixMs)).slice(0, 33);

export function time(unixMs, now = Date.now()) {
  const [date, today] = [new Date(unixMs).toDateString(), new Date(now).toDateString()];
  if (Number.isNaN(new Date(unixMs).getTime())) return 'Invalid date';
  const [weekday, month, day, year] = date.split(' ');
  if (date === today) return `Today ${clock(unixMs)}`;
  if (Math.abs(now - unixMs) < 6 * DAY_MS) return `${weekday} ${clock(unixMs)}`;
  return `${Number(day)} ${month}${today.endsWith(year) ? '' : ` ${year}`}`;
}

/** A logged value of any type. Fractions have `digits` significant digits. */
export function value(logged, digits = 4) {
  if (logged === undefined) return '';
  if (typeof logged === 'string') return logged;
  if (typeof logged !== 'number') return NOT_FINITE[logged?.f] ?? JSON.stringify(logged);
  const [size, rounded] = [Math.abs(logged), Number(logged.toPrecision(digits))];
  if (size >= 1e15 || (size > 0 && size < 0.01)) return rounded.toExponential();
  if (Number.isInteger(logged)) return size < 1e4 ? String(logged) : count(logged);
  return size >= 10 ** digits ? count(Math.round(logged)) : String(rounded);
}

/** A metric in a column. Fractions of a similar size have the same number of decimals. */
export function metric(logged) {
  const size = Math.abs(logged);
  const isFraction = typeof logged === 'number' && !Number.isInteger(logged) && size >= 1e-3 && size < 1e4;
  return isFraction ? logged.toFixed(size < 0.01 ? 6 : size < 10 ? 4 : 2) : value(logged);
}

export function delta(difference) {
  const size = Math.abs(difference);
  return (difference < 0 ? '−' : '+') + (size < 1e-3 ? value(size, 2) : size < 0.01 ? size.toFixed(4) : metric(size));
}

/** A value that somebody has chosen, such as 0.99995, keeps its digits. A drawn one has `digits` of them. */
export const digitsFor = (number, digits) => (Number(number.toPrecision(7)) === number ? 7 : digits);
export const parameter = (logged) => value(logged, typeof logged === 'number' ? digitsFor(logged, 4) : 4);

/** Whether a text is a number. Such a text is never cut. */
export const isNumeric = (text) => /^[-+−]?\d[\d.,]*(e[-+]?\d+)?$/i.test(text);

const order = (one, other) => (one > other) - (one < other);
const sortKey = (name) => name.replace(/0*(\d+)/g, (_, digits) => `0${twoDigits(digits.length)}${digits}`);

/** Sorts `layer/2` before `layer/10`. The search of the node has the same rule. */
export const byName = (one, other) => order(sortKey(one), sortKey(other));

export function sortedByName(items, nameOf = (item) => item.name) {
  const keyed = items.map((item) => [sortKey(nameOf(item)), item]);
  return keyed.sort(([one], [other]) => order(one, other)).map(([, item]) => item);
}
