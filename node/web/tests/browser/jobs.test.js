// The job table and the comparison, with a few named jobs and with many.

import assert from 'node:assert/strict';
import { logCurve } from '../support/lab.js';
import { becomes, isThorough, startSuite } from '../support/suite.js';

const suite = await startSuite();
const { node, scenario, page, role, field, open, press, follow, see, texts, keys, confirm, download } = suite;

const ids = {};
for (const [name, rate, model] of [
  ['ant', 0.3, 'small net'],
  ['bee', 0.1, 'large'],
  ['cat', 0.2, 'large'],
]) {
  const params = JSON.stringify({ rate, model, seed: 7 });
  ids[name] = await node.ended(node.submit(name, logCurve('loss', 11, `${rate} + 1 - s / 10`), { params }));
}
if (isThorough) await node.fill('many', 1200);

const names = (...expected) => texts('tr.job .job-link a', expected);
const columns = (...expected) => texts('.differences thead a', expected);

scenario(
  'the table sorts and filters, and the address keeps that',
  async () => {
    await open('/projects/demo');
    await names('cat', 'bee', 'ant');
    assert.ok(await page.locator('.job-scroller').evaluate((box) => box.scrollWidth <= box.clientWidth));
    await press('last loss');
    await names('bee', 'cat', 'ant');
    await texts('tr.job b', []);
    await press('Filter');
    await field('Column').selectOption('param:model');
    await field('Value').fill('small net');
    await press('Or');
    await field('Column').last().selectOption('metric:loss');
    await field('Operator').last().selectOption('below');
    await field('Value').last().fill('0.15');
    await press('Apply');
    await page.reload();
    await names('bee', 'ant');
    await field('Filter jobs').fill('cat');
    await press('Remove this filter');
    await names('cat');
    await page.goBack();
    await press('model = "small net" or loss < 0.15');
    await confirm({ Condition: 'speed > 1' });
    await see('"speed" is not a column');
    await press('Clear all');
    await names('bee', 'cat', 'ant');
  },
  { allow: /status of 400/, gate: true },
);

scenario(
  'groups have their mean in the table and in the charts',
  async () => {
    await open('/projects/demo?group=param:model&charts=beside');
    await texts('.group .number > *', ['0.1500', '± 0.0707', '0.3000', '']);
    await role('img', 'loss, 2 curves').press('End');
    await texts('.tooltip .number', ['0.3000', '', '0.1500', '± 0.0707']);
  },
  { gate: true },
);

scenario('columns are chosen, ordered and pinned, rows are grouped, and the view is saved', async () => {
  await open('/projects/demo?column=user&column=param:rate');
  await press('Columns');
  await field('Find a column').fill('max');
  await role('checkbox', /^max loss/).check();
  await press('Move max loss left');
  await field('Find a column').fill('');
  await press('Pin rate');
  await texts('th button', ['Name', 'rate', 'User', 'max loss']);
  await page.locator('.column-entry').nth(1).dragTo(page.locator('.column-entry').first());
  await texts('th button', ['Name', 'rate', 'max loss', 'User']);
  await keys('Escape');
  await press('Group');
  await role('checkbox', /model/).check();
  await keys('Escape');
  await texts('.group-name', ['model large', 'model small net']);
  await page.locator('.group button').first().click();
  await names('ant');
  await press('Views');
  await press('Save this view');
  await confirm({ Name: 'By model' });
  await open('/jobs');
  await role('heading', 'Jobs').waitFor();
  await press('Views');
  await follow('By model');
  await see('1.3000');
  await press('Views');
  await press('Remove By model');
  await becomes(() => node.call('GET', '/views'), { views: {} });
  await press('Columns');
  await press('Reset');
  await role('button', 'Duration').waitFor();
});

scenario('selected jobs are tagged, exported, archived and restored', async () => {
  await open('/projects/demo');
  await field('Select ant').check();
  await press('Pin as baseline');
  await see('−0.2000');
  await press('Unpin baseline');
  await field('Select cat').click({ modifiers: ['Shift'] });
  await field('Select bee').uncheck();
  await press('Tag 2');
  await confirm({ Key: 'use', Value: 'paper' });
  await texts('td .tag', ['paper', 'paper']);
  assert.match(await download(() => press('Export 2')), /^id,name.*param:seed.*\r\n.*,cat,.*\r\n.*,ant,.*\r\n$/);
  await press('Archive 2');
  await names('bee');
  await field('With archived').check();
  await names('cat', 'bee', 'ant');
  await field('Select all').click();
  await press('Restore 2');
  await see('Restored 2 jobs');
});

scenario('a note is edited in its row without losing its end', async () => {
  const note = 'long\n'.repeat(100);
  await node.call('PATCH', `/jobs/${ids.bee}/marks`, { note });
  await open('/projects/demo?q=name = bee');
  await page.locator('button.note').click();
  await field('Note').press('!');
  await keys('Enter');
  await becomes(async () => (await node.job(ids.bee)).note, `${note}!`);
});

scenario('jobs are stopped and run again together, and new rows wait while some are selected', async () => {
  for (const name of ['one', 'two']) await node.submit(name, 'sleep 3600', { project: 'busy' });
  await open('/projects/busy');
  await field('Select one').check();
  await press('Select all 2');
  await press('Stop 2');
  await confirm();
  await becomes(() => role('img', 'Stopped').count(), 2);
  await press('Run 2 again');
  await confirm();
  await see('Show 2 new jobs');
  await names('two', 'one');
  await press('Show 2 new jobs');
  await see('4 jobs');
});

scenario('the keyboard finds, moves, selects, compares and opens', async () => {
  await keys('?');
  await see('Next and previous row');
  await keys('Escape', '/');
  await page.keyboard.type('demo\n');
  await names('cat', 'bee', 'ant');
  await keys('j', 'x', 'j', 'j', 'x', 'c');
  await columns('cat', 'ant');
  await page.goBack();
  await names('cat', 'bee', 'ant');
  await see('2 selected');
  await keys('Escape', 'j', 'j', 'j', 'k', 'Enter');
  await texts('h1', ['bee']);
});

scenario('a long table renders few rows, reaches its end, and exports all of them', async () => {
  await open('/projects/many');
  await see('filler #1200');
  await page.locator('.job-scroller').evaluate((box) => box.scrollTo(0, box.scrollHeight));
  await role('link', 'filler #1').waitFor();
  assert.ok((await page.locator('tr').count()) < 50);
  assert.equal((await download(() => press('Export as CSV'))).trim().split('\n').length, 1201);
});

scenario('a comparison shows differences to its baseline, the best job, and charts', async () => {
  await open(`/job/${ids.ant}`);
  for (const [button, name] of [
    ['Compare', 'cat'],
    ['Add job', 'bee'],
  ]) {
    await press(button);
    await page.keyboard.type(`${name}\n`);
  }
  await see('bee has the best loss: 0.1000, −0.2000 against the baseline');
  await role('img', 'loss, 3 curves').hover();
  await texts('.tooltip .cut', ['ant', 'cat', 'bee']);
  assert.equal(await role('rowheader', 'seed').count(), 0);
  await press('Everything');
  await role('rowheader', 'seed').waitFor();
  await press('Make cat the baseline');
  await field('Best value').selectOption('highest');
  await columns('cat', 'ant', 'bee');
  const axis = page.locator('.handle').last();
  await axis.dragTo(axis, { sourcePosition: { x: 10, y: 2 }, targetPosition: { x: 10, y: 50 } });
  await columns('cat', 'ant');
  await page.reload();
  await columns('cat', 'ant');
  await press('Show all jobs');
  await press('Axes');
  await role('checkbox', 'model').uncheck();
  await texts('.figure .title', ['rate', 'loss']);
  await press('Remove ant');
  await columns('cat', 'bee');
  await field('Horizontal value').selectOption('rate');
  await press('Copy link');
  await becomes(suite.clipboard, page.url());
  await see('fnode page LINK');
  await page.locator('.mark', { hasText: 'bee: 0.1 at 0.1' }).click();
  await texts('h1', ['bee']);
});

scenario('500 jobs are compared', async () => {
  const script = `printf '["p","size",%s]\\n' $FNODE_ARRAY_INDEX >> "$FNODE_TRACK"; ${logCurve('loss', 3, 'i - s')}`;
  await node.ended(node.submit('trial', script, { project: 'sweep', array: '1-500', cpu_milli: 50 }), 600_000);
  await open('/projects/sweep');
  await field('Select all').click();
  await press('Compare 500');
  await role('img', 'loss, 500 curves').waitFor();
  await press('Worse jobs');
  await columns('trial #500', 'trial #4', 'trial #5', 'trial #6');
  assert.equal(await page.locator('.mark').count(), 1000);
});

scenario(
  'links of MLflow lead to jobs and projects',
  async () => {
    await open(`/experiments/17/runs/${ids.cat.replaceAll('-', '')}`);
    await texts('h1', ['cat']);
    await open('/experiments/0');
    await texts('h1', ['default']);
    await see('0 datasets');
  },
  { allow: /404.*projects\/default/ },
);

scenario('no screen is wider than a phone, and charts follow the window', async () => {
  await open(`/job/${ids.ant}`);
  await page.locator('canvas').waitFor();
  await page.setViewportSize({ width: 400, height: 800 });
  await becomes(() => page.locator('canvas').getAttribute('width'), '368');
  const screens = {
    '/': 'Ended',
    '/projects/many': 'filler #1200',
    '/projects': 'All jobs',
    '/nodes': 'ready',
    [`/job/${ids.ant}?tab=details`]: 'Attempts',
    [`/compare?jobs=${Object.values(ids)}`]: 'Scatter plot',
  };
  for (const [route, text] of Object.entries(screens)) {
    await open(route).then(() => see(text));
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 400, route);
  }
});
