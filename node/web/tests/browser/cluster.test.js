// The page as a whole: login, rights, tabs, themes, nodes, projects, webhooks, and the loss of the serving node.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { json } from 'node:stream/consumers';
import { logIn, newPage } from '../support/browser.js';
import { becomes, controls, startSuite } from '../support/suite.js';

const suite = await startSuite({ config: 'page = "127.0.0.1:0"' });
const { lab, node, browser, scenario, page, role, field, open, press, follow, see, texts, keys, confirm } = suite;

scenario('empty screens show what fills them', async () => {
  await see('It is a cluster of 1 node');
  await role('button', 'Copy').first().click();
  await becomes(suite.clipboard, 'fnode submit --follow -- python3 train.py');
  const hints = {
    jobs: 'fnode submit --',
    projects: '--project mnist',
    cache: '@foundations.cache',
    webhooks: 'fnode webhook add',
    compare: 'nothing to compare',
    '%nowhere': 'does not exist',
  };
  for (const [route, text] of Object.entries(hints)) await open(`/${route}`).then(() => see(text));
});

scenario('a link logs in once, and logging out ends the session', async () => {
  const visitor = controls((await newPage(browser)).page);
  await visitor.page.goto(node.url);
  await visitor.see('Log in with a link');
  const link = (await node.run('page', '--print')).match(/http\S+/)[0];
  await logIn(visitor.page, link);
  assert.doesNotMatch(visitor.page.url(), /code/);
  await visitor.press('Account');
  await visitor.press('Log out');
  await visitor.see('Your session has ended');
  await visitor.page.goto(link);
  await visitor.see('already used');
  await visitor.page.close();
});

scenario('the first screen shows what runs, and why a job waits', async () => {
  await node.submit('worker', `echo '["u","progress",0.4,'$(date +%s)']' >> "$FNODE_TRACK"; sleep 3600`);
  await node.submit('giant', 'true', { memory_bytes: 2 ** 42 });
  await see('1 job is running, 1 is waiting');
  await texts('.block b', ['worker']);
  await see('40 %');
  await see('No node can run it');
  await follow('giant');
  await page.getByRole('alert').getByText('No node can run it').waitFor();
});

scenario('the first screen shows what a pool has asked for', async () => {
  const engine = ['--start', 'echo "$FNODE_ALLOCATION pending Priority" >> asked', '--list', 'touch asked; cat asked'];
  await node.run('pool', 'add', 'hpc', '--time', '4h', '--max-nodes', '8', ...engine, '--stop', ': > asked');
  const id = await node.submit('outside', 'true', { pool: 'hpc' });
  await open('/');
  await see('It has asked for 1 machine (Priority)');
  await see('1 of 8');
  await node.run('stop', id);
  await node.run('pool', 'remove', 'hpc');
});

scenario('a guest reads over TLS, has no actions, and can be locked out', async () => {
  const { page, messages } = await newPage(browser);
  const guest = controls(page);
  const id = await node.ended(node.submit('public', 'echo for everybody'));
  const link = Object.assign(new URL(await node.link({ user: 'kim', invite: 'read' })), { hostname: '127.0.0.1' });
  await logIn(page, link.href);
  await guest.see('Read only');
  await guest.open('/jobs?q=public');
  await guest.field('Select public').check();
  await guest.texts('.selection-bar button', ['Compare 1', 'Pin as baseline', 'Export 1', '']);
  await guest.open(`/job/${id}`);
  await guest.see('for everybody');
  await guest.texts('.page-head button', ['', 'Compare']);
  assert.deepEqual(messages, []);
  await node.run('page', '--end', 'kim');
  await guest.open('/nodes');
  await guest.see('Your session has ended');
  await page.close();
});

scenario('seven tabs stay live and share one stream of events', async () => {
  const tabs = [];
  let streams = 0;
  while (tabs.length < 7) {
    tabs.unshift(await page.context().newPage());
    tabs[0].on('request', (request) => (streams += request.url().endsWith('/events')));
    await tabs[0].goto(`${node.url}/#/jobs`);
  }
  await node.submit('seen-everywhere', 'true');
  for (const tab of tabs) await controls(tab).see('seen-everywhere');
  assert.equal(streams, 0);
  for (const tab of tabs) await tab.close();
});

scenario('the theme follows the system until the user chooses one', async () => {
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  await page.emulateMedia({ colorScheme: 'dark' });
  await becomes(background, 'rgb(19, 21, 25)');
  await press('Account');
  await press('Light');
  await page.reload();
  await becomes(background, 'rgb(255, 255, 255)');
});

scenario('a project has a description and notes in Markdown, without HTML', async () => {
  await node.submit('any', 'true');
  await keys('g', 'p');
  await follow('demo');
  await follow('Description and notes');
  await press('Edit');
  await confirm({ Text: '# Goal\n**a < b** <img src=x> [bad](javascript:alert(1)) [good](https://example.org)' });
  await texts('.markdown :is(h3, b, a, img)', ['Goal', 'a < b', 'good']);
  await press('Add a note');
  await confirm({ Text: '- tried `sgd`' });
  await texts('.project-note :is(b, li code)', ['ada', 'sgd']);
});

scenario('a webhook is added, tested, changed and removed', async () => {
  const received = [];
  const server = createServer(async (request, response) => response.end(String(received.push(await json(request)))));
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  await press('Account');
  await follow('Webhooks');
  await press('Add a webhook');
  await confirm({ Name: 'chat', URL: `http://127.0.0.1:${server.address().port}/secret` });
  await press('Test');
  await becomes(() => typeof received[0]?.text, 'string');
  await press('Edit');
  await field('started').check();
  await field('storage').check();
  await confirm();
  await see('started, completed, failed, storage');
  await press('Remove');
  await see('no webhooks yet');
});

scenario('the owner labels, drains, pauses and removes nodes', async () => {
  const manage = (name, action) => press(`Manage ${name}`).then(() => press(action));
  const gamma = await lab.start('gamma');
  await open('/nodes');
  for (const [Labels, expected] of [
    ['rack=b\nssd=1', ['rack=b', 'ssd=1']],
    ['rack=c', ['rack=c']],
  ]) {
    await manage('gamma', 'Edit labels');
    await confirm({ Labels });
    await texts('td .tag', expected);
  }
  await manage('gamma', 'Drain');
  await press('Close');
  await manage('alpha', 'Pause');
  await texts('td .attention', ['paused', 'draining']);
  await manage('gamma', 'Undrain');
  await manage('alpha', 'Resume');
  await see('2 of 2 nodes');
  await press('Add a node');
  await see('fnode invite');
  await press('Close');
  await follow('gamma');
  await see('Kernel');
  await manage('gamma', 'Remove');
  await confirm();
  await see('not in the cluster');
  gamma.kill();
});

scenario('a job on two nodes shows its ranks, and counts in the usage', async () => {
  const delta = await lab.start('delta');
  const script = 'echo from $NODE_RANK; exit $NODE_RANK';
  const id = await node.ended(node.submit('pair', script, { node_count: { min: 2, max: 2 } }));
  await open(`/job/${id}`);
  await follow('2 nodes');
  await see('rank 1');
  await open('/people?tab=usage');
  await see('CPU hours since');
  delta.kill();
});

scenario(
  'after the serving node is killed, another one shows the job, and the old page recovers',
  async () => {
    const beta = await lab.start('beta');
    const id = await node.ended(beta.submit('survivor', 'echo still here', { nodes: ['beta'] }));
    await open(`/job/${id}`);
    await see('still here');
    node.kill();
    await see('No connection to alpha');
    await see('still here');
    const other = controls(await page.context().newPage());
    await logIn(other.page, await beta.link());
    await other.follow('survivor');
    await other.see('still here');
    await other.page.close();
    await node.start();
    await texts('.live', ['Live']);
  },
  { allow: /net::ERR_/ },
);
