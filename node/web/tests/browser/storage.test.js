// The screen of the storage and the handover of nodes, while a cluster grows, is damaged and loses a result.

import assert from 'node:assert/strict';
import fs from 'node:fs';
import { join } from 'node:path';
import { logIn, newPage } from '../support/browser.js';
import { controls, startSuite } from '../support/suite.js';

const suite = await startSuite({ config: 'page = "127.0.0.1:0"' });
const { lab, node, browser, scenario, page, role, field, open, press, follow, see, texts, keys, confirm } = suite;

const NAME = '<b>paper<b> & <img src=x>';
// Too large for a pack, so each node has a file of this size.
const SIZE = 3 * 2 ** 20;
const job = await node.ended(node.submit(NAME, `head -c ${SIZE} /dev/urandom > model.bin`));
const beta = await lab.start('beta');

const manage = (name, action) => press(`Manage ${name}`).then(() => press(action));
const inSection = (title, text) => role('region', title).getByText(text).first();

function storedModel({ home }) {
  const blobs = join(home, 'blobs/blobs');
  const paths = fs.readdirSync(blobs, { recursive: true }).map((name) => join(blobs, name));
  return paths.find((path) => fs.statSync(path).size === SIZE);
}

scenario('a safe cluster shows who uses the space, and what a deletion would free', async () => {
  await keys('g', 'f');
  await texts('h1', ['Everything is safe']);
  await texts('td.owner', ['alpha', 'beta', 'demo']);
  await press('Job');
  await texts('td.owner', ['alpha', 'beta', NAME]);
  await follow('Estimate');
  await see('would free 6 MiB');
  await field('What to delete').selectOption('project');
  await see('This deletes nothing');
  await field('Name or id').fill('demo');
  await keys('Enter');
  await see('would free 6 MiB');
  await node.run('backup', join(lab.directory, 'saved'));
  await press('Count again');
  await inSection('Check and backup', '/saved').waitFor();
});

scenario('a guest sees the report in a narrow window, and cannot start a check', async () => {
  const guest = controls((await newPage(browser, { viewport: { width: 400, height: 800 } })).page);
  await logIn(guest.page, await node.link({ user: 'kim', invite: 'read' }));
  await guest.open('/storage?by=job');
  await guest.see(NAME);
  assert.equal(await guest.role('button', 'Check now').count(), 0);
  assert.equal(await guest.page.evaluate(() => document.documentElement.scrollWidth), 400);
  await guest.page.close();
});

scenario('the dialog that deletes a kept job says that it is kept', async () => {
  await node.run('job', 'keep', job);
  await open(`/job/${job}`);
  await press('More actions');
  await press('Delete');
  await see('This job is kept');
});

scenario('a drained node shows its handover until a new node has its files', async () => {
  await open('/nodes');
  await manage('beta', 'Drain');
  await see('Without beta, 1 item has too few copies');
  await press('Close');
  const gamma = await lab.start('gamma');
  await manage('beta', 'Show the handover');
  await see('Everything has enough copies without beta');
  assert.ok(storedModel(gamma));
  await press('Close');
  await manage('beta', 'Undrain');
  gamma.kill();
  await see(/^down$|daemon is down/);
  await see(/gamma: its daemon at .* has crashed or was killed/);
  await manage('gamma', 'Remove');
  await see('Everything has enough copies without gamma');
  await confirm();
});

scenario('a check finds a damaged last copy, and its item leads to the job', async () => {
  fs.chmodSync(storedModel(beta), 0o600);
  fs.writeFileSync(storedModel(beta), 'rotten', { flag: 'r+' });
  fs.rmSync(storedModel(node));
  await open('/storage');
  await press('Check now');
  await texts('h1', ['1 item has no copy']);
  await inSection('Damaged files', 'model.bin').waitFor();
  await inSection('Repairs', 'No reachable node has all files').waitFor();
  await inSection('At risk', NAME).click();
  await texts('h1', [NAME]);
});

scenario(
  'a node with a last copy is only removed by force, and the loss can be accepted',
  async () => {
    await open('/nodes');
    await manage('beta', 'Remove');
    await see('Only beta has 1 item');
    await press('Remove the node');
    await page.getByLabel('Remove it anyway').check();
    await confirm();
    await see('1 of 1 node');
    await open('/storage');
    await press('Accept the loss');
    await confirm();
    await role('region', 'At risk').waitFor({ state: 'detached' });
  },
  { allow: /409/ },
);
