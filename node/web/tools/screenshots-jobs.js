// Takes pictures of the screens of jobs, sweeps, projects and nodes.

import { launch, logIn, newPage, visit } from '../tests/support/browser.js';
import { Lab } from '../tests/support/lab.js';
import { setUpCamera } from './camera.js';
import { enlarge, populate, startNode } from './example-lab.js';

const ENLARGED = /v1\/(overview|search|curves|cache|sweeps|jobs(?!.*\/(log|diff|bundle\/|artifacts\/c)))/;

const [lab, browser] = [new Lab(), await launch()];
const node = await startNode(lab, 'heron');
const { page, messages } = await newPage(browser);
const press = (name) => page.getByRole('button', { name, exact: true }).click();
const shoot = await setUpCamera(page, ENLARGED, enlarge);

await page.goto(node.url);
await shoot('login');
await logIn(page, await node.link({ user: 'ada' }));
for (const name of ['', 'jobs', 'sweeps', 'projects', 'cache', 'webhooks'])
  await shoot(`empty-${name || 'now'}`, `/${name}`);

const { trained, running, sweep, ...others } = await populate(lab);
const table = '/projects/bird-calls?sort=-metric:val_acc&filter=metric:val_acc > 0.8';
await shoot('now', '/');
await shoot('find', '/', () => press('Find anything'));
await shoot('jobs', table, async () => {
  for (const row of [0, 1, 4]) await page.locator('.job input').nth(row).check();
});
await shoot('columns', `${table}&baseline=${trained[0]}`, () => press('Columns'));
await shoot('groups', '/jobs?group=project', () => press('Filter'));
await shoot('charts', '/projects/bird-calls?group=param:model&sort=-metric:val_acc&closed=true&charts=beside');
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
const engine = ['--start', 'echo "$FNODE_ALLOCATION pending Priority" >> asked', '--list', 'touch asked; cat asked'];
await node.run('pool', 'add', 'hpc', '--time', '4h', '--max-nodes', '8', '--gpus', '1', ...engine, '--stop', 'true');
await node.submit('outside', 'true', { pool: 'hpc' });
await shoot('pools', '/', () => page.getByText('It has asked for').first().scrollIntoViewIfNeeded());
for (const message of messages) if (!message.startsWith('Failed to load')) console.error(message);
await visit(page, '/');
await page.locator('.topology .block[href]').first().waitFor();
node.kill();
await shoot('offline', '', () => page.getByText('No connection').waitFor());
await browser.close();
