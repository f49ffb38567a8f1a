// Measures the page against a real node, and prints one line of JSON for each figure. `--quick` uses small loads, to
// see that it works. The full run writes 70,000,000 points, which needs some GB in the temporary directory.

import { readFileSync } from 'node:fs';
import { setTimeout } from 'node:timers/promises';
import { count, sum } from '../src/core/format.js';
import { launch, logIn, newPage, visit } from '../tests/support/browser.js';
import { Lab, logCurve } from '../tests/support/lab.js';

const isQuick = process.argv.includes('--quick');
const [JOBS, POINTS, ROUNDS, IDLE_S] = isQuick ? [5000, 10_000, 3, 5] : [100_000, 1_000_000, 7, 65];
const CURVES = 50;
const [GROUPS, RUNS, RUN_POINTS] = isQuick ? [10, 20, 1000] : [10, 200, 100_000];
/** Name, address, and an element that shows that the data has arrived. */
const SCREENS = [
  ['Now', '/', '.topology'],
  ['Jobs', '/jobs', 'tr.job'],
];

const median = (numbers) => numbers.toSorted((one, other) => one - other)[numbers.length >> 1];

function report(what, measured, unit, { most, least } = {}) {
  const goal = most ? `≤ ${most}` : least ? `≥ ${least}` : null;
  const reached = goal && (most ? measured <= most : measured >= least);
  console.log(JSON.stringify({ what: `page: ${what}`, value: Number(measured.toPrecision(3)), unit, goal, reached }));
}

async function repeat(measure) {
  const results = [];
  while (results.length < ROUNDS) results.push(await measure(results.length));
  return results;
}

/** Runs in the browser. `painted` resolves with the time after the first frame that contains an element. */
function installProbe(selectors) {
  window.painted = async (selector) => {
    do await new Promise(requestAnimationFrame);
    while (!document.querySelector(selector));
    return scheduler.postTask(() => performance.now(), { priority: 'user-blocking' });
  };
  window.firstView = window.painted(selectors);
}

/** The browser has no file of the page in its cache, and the node has its search index. */
async function firstView([name, route]) {
  const devTools = await page.context().newCDPSession(page);
  const results = await repeat(async () => {
    await page.goto('about:blank');
    await devTools.send('Network.clearBrowserCache');
    await page.goto(`${node.url}/#${route}`);
    return page.evaluate(async () => ({
      ms: (await window.firstView) - performance.getEntriesByType('navigation')[0].responseStart,
      sizes: performance.getEntries().map((entry) => entry.transferSize ?? 0),
    }));
  });
  const what = `first view of ${name}, ${count(JOBS)} jobs`;
  report(what, median(results.map(({ ms }) => ms)), 'ms', { most: 300 });
  report(`${what}: transferred`, Math.max(...results.map(({ sizes }) => sum(sizes, Number))) / 1000, 'KB', {
    most: 100,
  });
}

/** From the change of the address until the new rows are painted. Reports the slowest of the queries. */
async function tableChange(what, queries, goal = { most: 150 }) {
  const change = (query) =>
    page.evaluate(async (query) => {
      const start = performance.now();
      location.hash = `/jobs?${query}`;
      await new Promise((resolve) => addEventListener('hashchange', resolve, { once: true }));
      return (await window.painted('.job-scroller[aria-busy=false] tr.job')) - start;
    }, query);
  const medians = [];
  for (const query of queries) medians.push(median(await repeat(() => change('sort=user').then(() => change(query)))));
  report(`${what} ${count(JOBS)} jobs`, Math.max(...medians), 'ms', goal);
}

/** All processor time of the daemon while a screen is open. Linux counts it in hundredths of a second. */
async function idle([name, route, selector]) {
  const ticks = () =>
    sum(readFileSync(`/proc/${node.pid}/stat`, 'utf8').split(') ')[1].split(' ').slice(11, 13), Number);
  await visit(page, route);
  await page.locator(selector).first().waitFor();
  await setTimeout(3000);
  const before = ticks();
  await setTimeout(IDLE_S * 1000);
  report(`processor of the node while ${name} is open`, (ticks() - before) / IDLE_S, '%', { most: 0.5 });
}

/** Turns the wheel once in each frame, 30 times in and 30 times out. Then it measures how long finer points take. */
async function zoom(array) {
  const what = `${CURVES} curves of ${count(POINTS)} points`;
  const route = `/compare?jobs=${Array.from({ length: CURVES }, (_, at) => `${array}/${at + 1}`)}`;
  const start = performance.now();
  await visit(page, route);
  await page.getByRole('img', { name: `loss, ${CURVES} curves` }).waitFor();
  report(`${what}: first chart`, performance.now() - start, 'ms');
  const turnWheel = async (plot) => {
    const [box, start] = [plot.getBoundingClientRect(), await new Promise(requestAnimationFrame)];
    const canvas = document.querySelector('canvas').getContext('2d');
    let redraws = 0;
    canvas.clearRect = (...area) => {
      redraws++;
      CanvasRenderingContext2D.prototype.clearRect.apply(canvas, area);
    };
    for (let frame = 0; frame < 60; frame++) {
      plot.dispatchEvent(
        new WheelEvent('wheel', { ctrlKey: true, deltaY: frame < 30 ? -15 : 15, clientX: box.x + 200 }),
      );
      await new Promise(requestAnimationFrame);
    }
    return (1000 * Math.min(60, redraws)) / (performance.now() - start);
  };
  report(`${what}: zoom`, median(await repeat(() => page.locator('.u-over').evaluate(turnWheel))), 'fps', {
    least: 30,
  });
  const waits = await repeat(async (round) => {
    const [from, start] = [(POINTS / 10) * (round + 1), performance.now()];
    const response = page.waitForResponse((response) => response.request().postDataJSON()?.from === from);
    await visit(page, `${route}&zoom=${from},${from + POINTS / 10}`);
    await (await response).finished();
    return performance.now() - start;
  });
  report(`${what}: finer points`, median(waits), 'ms');
}

/** From opening the charts of a table until all groups are painted. The page is loaded again for each round. */
async function groups() {
  const open = async (ready) => {
    const start = performance.now();
    location.hash += '&charts=beside';
    return (await window.painted(ready)) - start;
  };
  const results = await repeat(async () => {
    await page.goto('about:blank');
    await page.goto(`${node.url}/#/projects/seeds?group=param:rate`);
    await page.locator('tr.group').first().waitFor();
    return page.evaluate(open, `[aria-label="loss, ${GROUPS} curves"] canvas`);
  });
  const what = `${RUNS} runs of ${count(RUN_POINTS)} points in ${GROUPS} groups`;
  report(`${what}: first chart`, results[0], 'ms', { most: 1000 });
  report(`${what}: opened again`, median(results.slice(1)), 'ms', { most: 1000 });
}

const node = await new Lab().start('bench');
const curve = logCurve('loss', POINTS, `exp(-s * (3 + i / 10) / ${POINTS}) + i / 200 + rand() / 20`);
const array = await node.ended(node.submit('curve', curve, { array: `1-${CURVES}`, cpu_milli: 1000 }), 3_600_000);
for (let rate = 1; rate <= GROUPS; rate++) {
  const run = logCurve('loss', RUN_POINTS, `exp(-s * ${rate} / ${RUN_POINTS}) + i / 200 + rand() / 20`);
  const seeds = { project: 'seeds', params: JSON.stringify({ rate }), array: `1-${RUNS / GROUPS}`, cpu_milli: 1000 };
  await node.ended(node.submit('seed', run, seeds), 3_600_000);
}
await node.fill('many', JOBS - CURVES - RUNS);
await node.call('POST', '/search', {});
const browser = await launch();
const { page } = await newPage(browser);
await page.addInitScript(installProbe, SCREENS.map(([, , selector]) => selector).join());
await logIn(page, await node.link());
for (const screen of SCREENS) await firstView(screen);
await tableChange('sort', ['sort=metric:loss', 'sort=name', 'sort=-ended']);
await tableChange('filter', ['q=curve', 'q=metric:loss < 0.2 or state = stopped']);
await tableChange('group', ['group=name&group=param:rate&sort=metric:loss'], {});
await groups();
await zoom(array);
for (const screen of SCREENS) await idle(screen);
await browser.close();
