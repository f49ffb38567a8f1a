// An invented day of traffic for the pictures of a service. Its revisions and replicas are real.

const [HOUR_MS, POINTS, CANARY_AT] = [3_600_000, 96, 68];

const noise = (at, size) => size * (((Math.sin(at) ** 2 * 43_758) % 1) - 0.5);
const peak = (at, middle, width) => Math.exp(-(((at - middle) / width) ** 2));

function traffic(revision, at = POINTS - 1, replicas = 1) {
  const all = 50 + 80 * peak(at, 40, 10) + 180 * peak(at, 88, 16) + noise(at, 12);
  const share = [0, 0, at < CANARY_AT ? 1 : 0.9, at < CANARY_AT ? 0 : 0.1][revision];
  const median = 3 * revision + 2 + noise(at + revision, 1);
  return {
    requests_per_s: (share * all) / replicas,
    errors_per_s: 0,
    median_ms: share ? median : null,
    p99_ms: share ? 3.4 * median + noise(at, 4) : null,
  };
}

function history(now) {
  const steps = [...Array(POINTS).keys()];
  const day = (at) => now - (POINTS - 1 - at) * 24 * HOUR_MS;
  const daily = (value) =>
    steps
      .slice(-30)
      .map((at) => ({ column: new Date(day(at)).toJSON().slice(0, 10), unix_ms: day(at), value: value(at) }));
  return {
    unix_ms: steps.map((at) => now - ((POINTS - 1 - at) * HOUR_MS) / 4),
    revisions: [2, 3].map((revision) => ({ revision, traffic: steps.map((at) => traffic(revision, at)) })),
    production_metrics: {
      accuracy: daily((at) => 0.9 - 0.05 * peak(at, 84, 3) + noise(at, 0.015)),
      unknown_calls: daily((at) => Math.round(40 + 70 * peak(at, 84, 3) + noise(at, 14))),
    },
  };
}

/** A reviver for `JSON.parse`. */
export function addTraffic(_key, value) {
  const now = Date.now();
  if (value?.production_metrics) return history(now);
  if (!value?.replicas) return value;
  const ages = [0, 900, 90, (POINTS - CANARY_AT) / 4];
  for (const revision of value.revisions)
    Object.assign(revision, {
      traffic: traffic(revision.number),
      created_unix_ms: now - ages[revision.number] * HOUR_MS,
    });
  const peers = ({ revision }) => value.replicas.filter((it) => it.state === 'ready' && it.revision === revision);
  for (const replica of value.replicas)
    replica.traffic = traffic(replica.revision, undefined, peers(replica).length || 1);
  value.service.created_unix_ms = now - ages[1] * HOUR_MS;
  return value;
}
