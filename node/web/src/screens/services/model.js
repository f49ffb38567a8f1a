// What the screens of services compute: texts, shares, and the lines of their charts. Pure functions.

import { lineStyle } from '../../charts/scales.js';
import { count, sum, value } from '../../core/format.js';

const POINTS_MAX = 120;

/** The state of a job whose icon and colour a state of a service or a replica has. */
export const LOOKS = {
  starting: 'preparing',
  serving: 'completed',
  ready: 'completed',
  updating: 'running',
  idle: 'paused',
  draining: 'pruned',
  failing: 'failed',
};

export const revisionName = (number) => `r${number}`;
export const colorOf = (number) => lineStyle(Math.max(0, number - 1)).color;
export const isLive = (replica) => !['stopped', 'failed'].includes(replica.state);
export const rate = (number) => (number >= 100 ? count(Math.round(number)) : String(Number(number.toPrecision(2))));
export const errorPercent = ({ requests_per_s: all, errors_per_s: errors }) => (all > 0 ? (100 * errors) / all : null);

export function latency(ms) {
  if (ms == null) return '–';
  return ms >= 1000 ? `${value(ms / 1000, 3)} s` : `${Number(ms.toPrecision(ms < 100 ? 2 : 3))} ms`;
}

/** The traffic of several parts as one. Its median is their weighted mean, and its p99 is the largest one. */
export function combined(parts) {
  const timed = parts.filter((part) => part.median_ms != null && part.requests_per_s > 0);
  const requests = (some) => sum(some, (part) => part.requests_per_s);
  return {
    requests_per_s: requests(parts),
    errors_per_s: sum(parts, (part) => part.errors_per_s),
    median_ms: timed.length ? sum(timed, (part) => part.median_ms * part.requests_per_s) / requests(timed) : null,
    p99_ms: timed.length ? Math.max(...timed.map((part) => part.p99_ms ?? 0)) : null,
  };
}

/** Joins intervals until a line has room for its points. A revision has gaps before and after its traffic. */
export function trafficSeries({ unix_ms: times, revisions }) {
  const size = Math.ceil(times.length / POINTS_MAX) || 1;
  const starts = [...times.keys()].filter((at) => at % size === 0);
  function join(parts) {
    const all = combined(parts);
    return { ...all, requests_per_s: all.requests_per_s / parts.length, errors_per_s: all.errors_per_s / parts.length };
  }
  return revisions.flatMap(({ revision, traffic }) => {
    const points = starts.map((at) => join(traffic.slice(at, at + size)));
    const isBusy = (point) => point.requests_per_s > 0;
    const [first, last] = [points.findIndex(isBusy), points.findLastIndex(isBusy)];
    // The newest interval may be empty only because its replicas have not reported yet.
    const end = last === points.length - 2 ? last : last + 1;
    const trimmed = points.map((point, at) => (at >= first - 1 && at <= end ? point : null));
    return first < 0 ? [] : [{ revision, xs: starts.map((at) => times[at]), points: trimmed }];
  });
}

/** Sets one share. If exactly one other revision has traffic, it gets the rest. */
export function withShare(shares, applied, revision, percent) {
  const others = Object.keys(shares).filter((other) => other !== String(revision));
  const active = others.filter((other) => shares[other] > 0);
  const partners = active.length ? active : others.filter((other) => applied[other] > 0);
  return { ...shares, [revision]: percent, ...(partners.length === 1 && { [partners[0]]: 100 - percent }) };
}
