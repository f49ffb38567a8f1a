// The screens of datasets, models and services: from the data to a model that answers, and every change on the way.

import assert from 'node:assert/strict';
import { logIn, newPage } from '../support/browser.js';
import { addRecordings, train } from '../support/serving.js';
import { becomes, controls, startSuite } from '../support/suite.js';

const suite = await startSuite({ flags: ['--cpus', '8'], config: 'page = "127.0.0.1:0"' });
const { lab, node, browser, scenario, page, role, field, open, press, follow, see, texts, keys, confirm } = suite;

const service = () => node.call('GET', '/services/bird-calls');
const sharesAre = (...expected) =>
  becomes(async () => (await service()).revisions.map((revision) => revision.current_percent), expected);

scenario('lineage leads from a dataset to a model, whose aliases can be changed', async () => {
  await keys('g', 'd');
  await see('fnode dataset add');
  await addRecordings(lab, node, 4);
  await train(node, 'first', '0.7');
  await train(node, 'second', '0.8');
  await keys('/');
  await field('Name, id, tag or command').fill('recordings');
  await keys('Enter');
  await field('Pattern').fill('test/*');
  await texts('.files td:first-child', ['test/dawn-1000.wav']);
  const content = await suite.download(() => follow('Download test/dawn-1000.wav'));
  assert.equal(content, 'test/dawn-1000.wav'.repeat(200));

  await role('region', 'Used by').getByRole('link', { name: 'second' }).click();
  await texts('.stage b', ['recordings', 'second', 'bird-calls']);
  await page.locator('.stage').last().click();
  await texts('[aria-label=Versions] td > b', []);
  await keys('j');
  await texts('.stage b', ['recordings', 'first', 'bird-calls']);
  await press('Set an alias');
  await confirm({ Alias: '@champion' });
  await press('Remove @champion');
  await texts('.choices .tag', []);
  await press('Undo');
  const route = '/models/bird-calls%2Fbird-calls';
  await becomes(async () => (await node.call('GET', route)).asset.aliases, { champion: 'v1' });
});

scenario('a model is deployed, tried, given a canary, rolled back and stopped', async () => {
  await open('/models/bird-calls/bird-calls?version=v1');
  await press('Deploy v1');
  await confirm();
  await texts('.badge', ['Serving']);
  await field('top_k').fill('2');
  await keys('Control+Enter');
  await texts('.scores .cut', ['Eurasian wren', 'European robin']);
  await press('curl');
  await see(`${(await service()).service.url}/predict`);

  await open('/models/bird-calls/bird-calls');
  await press('Deploy v2');
  await field('The new revision gets').selectOption('10');
  await confirm();
  await sharesAre(10, 90);
  await field('Share of r2').fill('25');
  await press('Apply');
  await see(/^Revision 2 .* goes from 10 % to 25 %/);
  await confirm();
  await sharesAre(25, 75);
  await press('Roll back');
  await see(/^Revision 1 .* goes from 75 % to 100 %/);
  await node.run('service', 'promote', 'bird-calls', '--percent', '40', '--no-wait');
  await page.locator('dialog [type=submit]').click();
  await see(/^Something has changed meanwhile/);
  await see(/^Revision 1 .* goes from 60 % to 100 %/);
  await confirm();
  await sharesAre(0, 100);
  await press('Scale');
  await role('spinbutton', 'Maximum replicas').fill('3');
  await confirm();
  await see('1 to 3 by load');

  const guest = controls((await newPage(browser)).page);
  const link = Object.assign(new URL(await node.link({ user: 'kim', invite: 'read' })), { hostname: '127.0.0.1' });
  await logIn(guest.page, link.href);
  await guest.open('/services/bird-calls');
  await guest.see('share of the traffic');
  await guest.texts('.page-head button, main input, main form', ['']);
  await guest.page.close();

  await keys('s');
  await confirm();
  await texts('.badge', ['Stopped']);
  await follow('Log');
  await role('region', 'Log').waitFor();
});

scenario('the service of a package names its job', async () => {
  await addRecordings(lab, node, 5);
  await open(`/job/${await train(node, 'packaged', '0.8')}`);
  await press('More actions');
  await press('Serve its package');
  await confirm();
  await texts('.revisions .from-job a', ['packaged']);
  await open('/services');
  await role('link', 'packaged').first().waitFor();
});
