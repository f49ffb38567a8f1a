// Takes pictures of every screen in light, dark and narrow, and writes them to screenshots/. Those of the tour also go
// to docs/images, reduced by pngquant. An argument is a regular expression that selects pictures by name.

import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { launch, logIn, newPage, visit } from '../tests/support/browser.js';
import { eventually, Lab, ROOT } from '../tests/support/lab.js';
import { enlarge, populate, startNode } from './example-lab.js';

const TOUR = ['now', 'jobs', 'job-dark', 'compare', 'stages', 'sweep'];
const HEIGHTS = { stages: 430, sweep: 1500 };
const LOOKS = { '': [1440, 'light'], '-dark': [1440, 'dark'], '-narrow': [400, 'light'] };
/** A picture is taken when no request has been open for this time. */
const QUIET_MS = 400;

const wanted = new RegExp(process.argv[2] ?? '');
const [lab, browser] = [new Lab(), await launch()];
const node = await startNode(lab, 'heron');
const { page, messages } = await newPage(browser);
const press = (name) => page.getByRole('button', { name, exact: true }).click();

let [open, lastActivity] = [0, 0];
await page.route(
  /v1\/(overview|search|curves|cache|sweeps|jobs(?!.*\/(log|diff|bundle\/|artifacts\/c)))/,
  async (route) => {
    open++;
    const rewrite = async (response) =>
      route.fulfill({ status: response.status(), json: JSON.parse(await response.text(), enlarge) });
    await route
      .fetch()
      .then(rewrite)
      .catch(() => route.abort().catch(() => {}));
    [open, lastActivity] = [open - 1, Date.now()];
  },
);

async function shoot(title, route, prepare) {
  const looks = Object.entries(LOOKS).filter(([suffix]) => wanted.test(title + suffix));
  for (const [suffix, [width, colorScheme]] of looks) {
    await page.setViewportSize({ width, height: HEIGHTS[title] ?? 900 });
    await page.emulateMedia({ colorScheme });
    if (route) await visit(page, route);
    await page.mouse.move(0, 0);
    await prepare?.();
    lastActivity = Date.now();
    await eventually(async () => {
      if (open || Date.now() - lastActivity < QUIET_MS || (await page.locator('.skeleton').count()))
        throw new Error(`${title} still loads`);
    });
    const [name, path] = [title + suffix, `screenshots/${title}${suffix}.png`];
    await page.screenshot({ path });
    if (TOUR.includes(name))
      execFileSync('pngquant', ['-f', '--nofs', '-o', join(ROOT, `docs/images/page-${name}.png`), '128', path]);
    await page.keyboard.press('Escape');
  }
}

await page.goto(node.url);
await shoot('login');
await logIn(page, await node.link({ user: 'ada' }));
for (const name of ['', 'jobs', 'sweeps', 'projects', 'cache', 'webhooks'])
  await shoot(`empty-${name || 'now'}`, `/${name}`);

const { trained, running, sweep, ...others } = await populate(lab);
const table = '/projects/bird-calls?sort=-metric:val_acc&filter=metric:val_acc > 0.8';
await shoot('now', '/');
await shoot('find', '/', () => press('Find'));
await shoot('jobs', table, async () => {
  for (const row of [0, 1, 4]) await page.locator('.job input').nth(row).check();
});
await shoot('columns', `${table}&baseline=${trained[0]}`, () => press('Columns'));
await shoot('groups', '/jobs?group=project', () => press('Filter'));
await shoot('no-match', `${table}&filter=user = nobody`);
await shoot('bad-filter', '/jobs?q=loss > 1');
await shoot('job', `/job/${running[0]}`);
await shoot('edit', `/job/${running[0]}`, () => press('Edit and run'));
await shoot('log', `/job/${running[0]}?tab=log&find=warning`);
for (const tab of ['files', 'code', 'resources', 'details']) await shoot(tab, `/job/${running[0]}?tab=${tab}`);
for (const [name, id] of Object.entries(others)) await shoot(name, `/job/${id}`);
await shoot('compare', `/compare?jobs=${trained.slice(0, 16)}`);
await shoot('scatter', `/compare?jobs=${trained.slice(0, 6)}&x=param:lr`, () => page.locator('.figure').last().hover());
await shoot('sweeps', '/sweeps');
await shoot('sweep', `/sweep/${sweep}`);
await shoot('projects', '/projects');
await shoot('notes', '/projects/bird-calls?tab=notes');
await shoot('nodes', '/nodes', () => press('Manage wren'));
await shoot('node', `/nodes/${node.id}`);
await shoot('cache', '/cache', () => page.getByRole('link', { name: 'fit' }).first().click());
await shoot('webhook', '/webhooks', () => press('Add a webhook'));
for (const message of messages) if (!message.startsWith('Failed to load')) console.error(message);
await visit(page, '/');
await page.locator('.topology .block[href]').first().waitFor();
node.kill();
await shoot('offline', '', () => page.getByText('No connection').waitFor());
await browser.close();
