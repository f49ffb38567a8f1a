// Saves a chart as a picture or as a table. It is loaded when it is first used.

import { get, path, send } from '../core/api.js';
import { count } from '../core/format.js';
import { colorOf } from '../core/theme.js';
import { saveCsv, saveFile } from '../ui/download.js';
import { against } from './combine.js';
import { pointRows, svgOf } from './files.js';
import { toPoints } from './series.js';

const [PAGE, POINTS_MAX] = [5000, 2_000_000];
const TOO_MANY = `The chart has more than ${count(POINTS_MAX)} points. Hide some jobs, or run: fnode export --series`;

const fileName = (metric, extension) => `${metric.replace(/[^\p{L}\p{N}.-]+/gu, '_')}.${extension}`;

export function saveSvg(metric, lines, view) {
  saveFile(fileName(metric, 'svg'), svgOf(metric, lines, view, colorOf), 'image/svg+xml');
}

export const savePoints = (metric, lines, view) => saveCsv(fileName(metric, 'csv'), pointRows(metric, lines, view));

/**
 * The curves of a chart with every logged point. The chart itself has only the peaks of a long curve.
 * @type {(metric: string, jobs: {id: string, started: number}[], view: object) => Promise<object[]>}
 */
export async function loadLogged(metric, jobs, { byTime, xKey, settled, weight }) {
  let room = POINTS_MAX;
  async function whole({ id: experiment, started, submitted, ...job }, name) {
    const ask = () => send('POST', '/curves', { jobs: [experiment], keys: [name], points: 2 });
    const [id, key] = (job.experiment?.is_pipeline && (await ask()).curves[0]?.source) || [experiment, name];
    const curve = { steps: [], seconds: [], values: [] };
    for (let total = Infinity; curve.steps.length < total;) {
      const page = await get(path`/jobs/${id}/series/${key}?every=1&points=${PAGE}&after=${curve.steps.length}`);
      total = page.points.length && Math.min(total, page.count);
      if (total > room) throw new Error(TOO_MANY);
      for (const [step, time, value] of page.points) {
        curve.steps.push(step);
        curve.seconds.push((Math.round(1000 * time) - (started ?? submitted)) / 1000);
        curve.values.push(['number', 'boolean'].includes(typeof value) ? Number(value) : null);
      }
    }
    return curve;
  }
  // One request is enough if each section of the zoom has a single point.
  async function zoomed({ id }, key) {
    const range = { from: settled[0], to: settled[1], by_time: byTime, points: PAGE, only_means: true };
    const means = (await send('POST', '/curves', { jobs: [id], keys: [key], ...range })).curves[0]?.means;
    return means && means.count === means.steps.length && means;
  }
  async function load(job, key) {
    const points = toPoints(
      (settled && !xKey && !weight && (await zoomed(job, key))) || (await whole(job, key)),
      byTime,
    );
    room -= points.xs.length;
    return { job: job.id, count: points.xs.length, ...points, means: { ...points, sizes: points.xs.map(() => 1) } };
  }
  const curves = [];
  for (const job of jobs)
    curves.push(xKey ? against(await load(job, metric), await load(job, xKey)) : await load(job, metric));
  return curves;
}
