// The charts of a service: requests, latency and errors of each revision, and its production metrics.

import { html } from '../../vendor/preact.js';
import { Key, Timeline } from '../../charts/timeline.js';
import { metric, time, value } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { param, setParams } from '../../core/route.js';
import { ErrorNotice, Section, Segments } from '../../ui/basics.js';
import { colorOf, combined, errorPercent, latency, rate, revisionName, trafficSeries } from './model.js';

const PERIODS = { '10 min': 600, '1 h': 3600, '24 h': 86_400, '7 d': 604_800, '30 d': 2_592_000 };
const METRICS_MAX = 24;
const HOUR_MS = 3_600_000;

const percent = (number) => `${rate(number)} %`;

/** Loads the period that the address names. The default is the shortest one that covers the service, up to a day. */
export function useHistory(url, service) {
  const lengths = Object.values(PERIODS);
  const age = (Date.now() - service?.created_unix_ms) / 1000;
  const covering = lengths.find((length) => length >= Math.min(age, PERIODS['24 h']));
  const seconds = lengths.find((length) => length === Number(param('period'))) ?? covering;
  return { seconds, ...useGet(service && `${url}/history?seconds=${seconds}`, seconds > 3600 ? 60_000 : 10_000) };
}

function Figure({ figure, caption, ...chart }) {
  return html`
    <figure>
      <figcaption><b>${figure}</b> <span class="muted">${caption}</span></figcaption>
      <${Timeline} ...${chart} />
    </figure>
  `;
}

export function Traffic({ data, error, seconds, revisions }) {
  const series = data ? trafficSeries(data) : [];
  const now = combined(revisions.filter((revision) => !revision.is_shadow).map(({ traffic }) => traffic));
  const end = Math.max(Date.now(), data?.unix_ms.at(-1) ?? 0);
  const range = [data?.unix_ms[0] ?? end - 1000 * seconds, end];
  const marks = revisions.map(({ number, created_unix_ms: at }) => [at, `${revisionName(number)} added`]);
  const lines = (pick, { suffix = '', ...style } = {}) =>
    series.map(({ revision, xs, points }) => ({
      label: revisionName(revision) + suffix,
      color: colorOf(revision),
      xs,
      ys: points.map((point) => point && pick(point)),
      ...style,
    }));
  const charts = [
    {
      label: 'Requests per second',
      figure: rate(now.requests_per_s),
      caption: 'requests per second',
      lines: lines((point) => point.requests_per_s, { isFilled: true }),
      format: rate,
      marks,
    },
    {
      label: 'Latency',
      figure: latency(now.median_ms),
      caption: 'median latency, p99 dashed',
      lines: [
        ...lines((point) => point.p99_ms, { suffix: ' p99', isDashed: true }),
        ...lines((point) => point.median_ms, { suffix: ' median' }),
      ],
      format: (ms) => (ms ? latency(ms) : '0'),
    },
    {
      label: 'Errors',
      figure: percent(errorPercent(now) ?? 0),
      caption: 'of the requests fail',
      lines: lines(errorPercent, { isFilled: true }),
      format: percent,
    },
  ];
  const hasErrors = series.some(({ points }) => points.some((point) => point?.errors_per_s > 0));
  const options = Object.entries(PERIODS).map(([text, length]) => [length, text]);
  const actions = html`
    ${series.map(({ revision }) => html`<${Key} color=${colorOf(revision)}>${revisionName(revision)}<//>`)}
    <${Segments} label="Period" options=${options} value=${seconds} onChange=${(period) => setParams({ period })} />
  `;
  const note = data && !hasErrors && `no ${series.length ? 'failed ' : ''}request in this period`;
  return html`
    <${Section} title="Traffic" note=${note} actions=${actions}>
      <${ErrorNotice} error=${error} />
      <div class="timelines">
        ${charts.slice(0, hasErrors ? 3 : 2).map((chart) => html`<${Figure} ...${chart} range=${range} fromZero />`)}
      </div>
    <//>
  `;
}

export function ProductionMetrics({ metrics }) {
  const all = Object.entries(metrics).filter(([, points]) => points.length);
  function chart([name, unsorted]) {
    const points = unsorted.toSorted((one, other) => one.unix_ms - other.unix_ms);
    const [xs, last] = [points.map((point) => point.unix_ms), points.at(-1)];
    const label = name === 'prediction' ? 'mean prediction' : name;
    const room = (xs.at(-1) - xs[0]) / 50 || HOUR_MS;
    return html`
      <${Figure}
        key=${name}
        label=${label}
        figure=${metric(last.value)}
        caption="${label}, ${last.column || time(last.unix_ms)}"
        lines=${[{ label, color: '--c4', xs, ys: points.map((point) => point.value) }]}
        range=${[xs[0] - room, xs.at(-1) + room]}
        format=${(number) => value(number, 5)}
      />
    `;
  }
  return html`
    <${Section} title="Production metrics" note=${all.length > METRICS_MAX && `${METRICS_MAX} of ${all.length}`}>
      ${
        all.length
          ? html`<div class="timelines">${all.slice(0, METRICS_MAX).map(chart)}</div>`
          : html`<p class="hint">
              Numeric predictions and values of <code>track_production_metrics</code> appear here.
            </p>`
      }
    <//>
  `;
}
