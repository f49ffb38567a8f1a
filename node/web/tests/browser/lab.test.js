// The screens of pipelines, schedules, workspaces and people, the home of a project, and the way to all of them.

import assert from 'node:assert/strict';
import fs from 'node:fs';
import { dirname, join } from 'node:path';
import { newPage } from '../support/browser.js';
import { eventually } from '../support/lab.js';
import { becomes, controls, startSuite } from '../support/suite.js';

const suite = await startSuite();
const { lab, node, browser, scenario, page, role, field, open, press, follow, see, texts, keys, confirm } = suite;

/** Events of an input device. All their fields are 1, which is also the type of a key. */
const KEY_PRESSES = new Uint16Array(24).fill(1);

const job = (script) => ({ project: 'demo', command: ['sh', '-c', script], cpu_milli: 10 });

scenario('a failed pipeline is drawn, retried and stopped', async () => {
  await keys('g', 'i');
  await see('fnode pipeline run');
  const mended = join(lab.directory, 'mended');
  const steps = [
    { name: 'prepare', job: job('true') },
    { name: 'train', needs: ['prepare'], job: job(`echo no data; test -e ${mended} && sleep 3600`) },
    { name: 'report', needs: ['prepare', 'train'], job: job('true') },
  ];
  await node.call('POST', '/pipelines', { name: 'nightly', project: 'demo', definition: { steps } });
  await see('1 completed, 1 skipped, 1 failed');
  await keys('j', 'Enter');
  await texts('.stage b', ['prepare', 'train', 'report']);
  await page.locator('.stage.failed').click();
  await see('no data');
  await page.goBack();
  await see('The step train has failed');
  fs.writeFileSync(mended, '');
  await press('Retry');
  await texts('td > .state', ['Completed', 'Running', 'Waiting']);
  await see('kept from an earlier try');
  await keys('s');
  await confirm();
  await texts('.badge', ['Stopped']);
});

scenario(
  'a schedule is run, edited, paused and removed, and explains a skipped tick',
  async () => {
    await keys('g', 't');
    await see('fnode schedule add');
    const settings = { pattern: '0 2 29 2 *', timezone: 'Europe/Berlin', job: job('sleep 3600') };
    const { words } = await node.call('POST', '/schedules', { name: 'leap', settings });
    await keys('/');
    await field('Name, id, tag or command').fill('leap');
    await keys('Enter');
    await see(words);
    await see('02-29 02:00 CET');
    await press('Run now');
    await texts('td.result .state', ['Running']);

    await press('Edit');
    await field('Pattern').fill('61 * * * *');
    await page.locator('.pattern-preview .worse').waitFor();
    await field('Pattern').fill('* * * * * *');
    await page.locator('.pattern-preview').getByText('in under 1 min').first().waitFor();
    await field('If a run has not ended').selectOption('skip');
    await confirm();
    await page.locator('td.result').getByText('Skipped').first().waitFor();
    await press('Pause');
    await texts('.badge', ['Paused']);
    const { history } = await node.call('GET', '/schedules/leap');
    await see(history.find((row) => !row.job).reason);
    await press('Resume');
    await texts('.badge', ['Active']);
    await press('More actions');
    await press('Remove');
    await confirm();
    await see('There are no schedules yet');
  },
  { allow: /schedule-preview|schedules\/leap/ },
);

scenario(
  'a workspace is started, kept and stopped, and its tool opens in a new tab',
  async () => {
    await keys('g', 'w');
    await see('fnode workspace start');
    await press('Start a workspace');
    await field('Project').fill('demo');
    await field('CPUs').fill('0.1');
    await confirm({ Name: 'desk' });
    await texts('.badge', ['Running']);
    await press('Keep');
    await confirm();
    await see('kept running until');
    await keys('s');
    await confirm();
    await texts('.badge', ['Stopped']);
    await see((await node.call('GET', '/workspaces/desk')).reason);

    const tools = { hello: 'echo hello from the desk > index.html; python3 -m http.server --bind 127.0.0.1 $PORT' };
    await node.call('POST', '/workspaces', { name: 'desk', user: 'ada', tools });
    const link = page.locator('.tools div', { hasText: 'hello' }).getByRole('link');
    const [tab] = await Promise.all([page.context().waitForEvent('page'), link.click()]);
    await tab.locator('iframe').contentFrame().getByText('hello from the desk').waitFor();
    assert.match(tab.url(), /\/\/desk\.\w+\.localhost:/);
    await tab.close();
    await press('Save now');
    await eventually(async () => {
      const { last_save: save } = await node.call('GET', '/workspaces/desk');
      // Only the user of the page gets these files.
      const read = async ([url, key]) => (await fetch(url, { headers: { [key]: localStorage.getItem(key) } })).json();
      const { files } = await page.evaluate(read, [
        `/api/fnode/v1/workspaces/desk/files?save=${save.id}`,
        'fnode-session-key',
      ]);
      assert.ok(files.some(({ path }) => path === 'index.html'));
      await page.locator(`a[href$="${save.id}"]`).click();
    });
    await texts('[aria-label=Files] tr:first-child td:first-child', ['index.html']);
  },
  { allow: /\.localhost:/ },
);

scenario('a job shows its image, and that it is paused for the owner of its node', async () => {
  await open(`/job/${await node.submit('boxed', 'true', { image: 'python:3.12' })}`);
  await see('in the image python:3.12');

  const keyboard = join(lab.directory, 'dev/input/event0');
  fs.mkdirSync(dirname(keyboard), { recursive: true });
  fs.writeFileSync(keyboard, '');
  await lab.start('desktop', { flags: ['--when-idle', '5m'], env: { FNODE_DESKTOP_ROOT: lab.directory } });
  await open('/');
  const id = await node.submit('foreign', 'sleep 3600', { user: 'lin', nodes: ['desktop'] });
  await becomes(async () => (await node.job(id)).state, 'running');
  fs.appendFileSync(keyboard, KEY_PRESSES);
  await see('paused for its owner');
  await see('paused for the owner');
  await role('region', 'Running').getByRole('link', { name: 'foreign' }).click();
  await texts('.badge', ['Paused']);
});

scenario('the home of a project counts what it has, and leads to the lists', async () => {
  await open('/projects/demo');
  await follow('1 pipeline');
  await see('nightly');
  await open('/projects/demo');
  await follow('0 datasets');
  await see('demo has no datasets yet');
  await follow('Show all projects');
  await see('There are no datasets yet');
});

scenario('a user gets a quota, a project and a token, logs in with it, and is in the audit', async () => {
  await keys('g', 'u');
  await press('Add a user');
  await confirm({ Name: 'kim' });
  await press('Manage kim');
  await press('Set the quota');
  await field('GPUs').fill('2');
  await confirm({ 'Stored data': '1GiB' });
  await texts('.usage > :first-child', ['0 of 2', '0 B of 1 GiB']);

  await open('/projects/demo?tab=members');
  await press('Add a member');
  await field('User').fill('kim');
  await confirm();
  await see('members only');
  await field('Level of kim').selectOption('read');
  await becomes(async () => (await node.call('GET', '/projects/demo/members')).members.kim, 'read');

  await press('Create a token');
  await field('Name').fill('laptop');
  await field('User').fill('kim');
  await field('Scope').selectOption('read');
  await press('Create the token');
  const token = await page.locator('dialog .command code').textContent();
  await press('Done');
  await open('/people?tab=tokens');
  await see('laptop');
  assert.ok(!(await page.content()).includes(token));

  const kim = controls((await newPage(browser)).page);
  await kim.page.goto(`${node.url}/#/pipelines`);
  await kim.field('Token').fill(`${token}x`);
  await kim.press('Log in');
  await kim.page.getByRole('alert').waitFor();
  await kim.field('Token').fill(token);
  await kim.press('Log in');
  await kim.follow('nightly');
  await kim.texts('.page-head button', ['']);
  await press('Revoke');
  await confirm();
  await kim.open('/schedules');
  await kim.see('Your session has ended');
  await kim.page.close();

  await keys('g', 'a');
  await field('Action or object').fill('tokens');
  await see(/token \w+ of kim was revoked/);
  await see(/^Create a token: token \w+ for kim/);
  await field('Only refused').check();
  await see('No entry matches');
});

scenario('on a phone, a menu leads to every screen, and none is too wide', async () => {
  await page.setViewportSize({ width: 400, height: 800 });
  const screens = { Pipelines: 'nightly', Workspaces: 'desk', People: 'kim', Audit: /^Create a token/ };
  for (const [title, text] of Object.entries(screens)) {
    await page.locator('.places button').click();
    await follow(title);
    await see(text);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 400, title);
  }
});
