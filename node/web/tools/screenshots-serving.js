// Takes pictures of the screens of datasets, models and services.

import assert from 'node:assert/strict';
import { launch, logIn, newPage } from '../tests/support/browser.js';
import { eventually, Lab } from '../tests/support/lab.js';
import { addRecordings, train } from '../tests/support/serving.js';
import { setUpCamera } from './camera.js';
import { addTraffic } from './example-traffic.js';

const SERVICE = '/services/bird-calls';

const [lab, browser] = [new Lab(), await launch()];
const node = await lab.start('osprey', { flags: ['--cpus', '8'] });
const { page, messages } = await newPage(browser);
const press = (name) => page.getByRole('button', { name, exact: true }).click();
const isServing = () =>
  eventually(async () => assert.equal((await node.call('GET', SERVICE)).service.state, 'serving'));
let isBusy = false;
const shoot = await setUpCamera(page, /v1\/(datasets|models|services)(?!.*\/files\/)/, (key, value) =>
  ['user', 'owner'].includes(key) ? 'ada' : isBusy ? addTraffic(key, value) : value,
);

await logIn(page, await node.link({ user: 'ada' }));
for (const name of ['datasets', 'models', 'services']) await shoot(`empty-${name}`, `/${name}`);

await lab.start('swift', { flags: ['--cpus', '8'] });
await addRecordings(lab, node, 12, '--description', 'Field recordings of 264 species.', '--tag', 'audio');
await train(node, 'effnet-baseline', '0.742', { description: 'Recognises species in field recordings.' });
await addRecordings(lab, node, 40, '--alias', 'clean');
await train(node, 'ast-base-long', '0.795', { aliases: ['champion'] });
const job = await train(node, 'ast-large-warm', '0.812', { aliases: ['candidate'], tags: ['audio'] });
await node.call('POST', '/services', { name: 'bird-calls', revision: { models: ['bird-calls@v1'] } });
for (const [label, percent] of Object.entries({ v2: 100, v3: 10 })) {
  await isServing();
  await node.call('POST', `${SERVICE}/revisions`, {
    revision: { models: [`bird-calls@${label}`] },
    canary_percent: percent,
  });
}
await isServing();

await shoot('datasets', '/datasets');
await shoot('dataset', '/datasets/recordings?file=labels.csv');
await shoot('models', '/models');
await shoot('model', '/models/bird-calls');
await shoot('deploy', '/models/bird-calls', () => press('Deploy v3').then(() => page.locator('dialog').waitFor()));
await shoot('lineage', `/job/${job}`, () => page.locator('.stage').first().waitFor());
await shoot('services', '/services');
await shoot('new-service', SERVICE, () => press('curl'));
await shoot('scale', SERVICE, () => press('Scale'));
isBusy = true;
await page.reload();
await shoot('service', SERVICE, async () => {
  await page.getByLabel('Share of r3').fill('25');
  await press('Send');
  await page.locator('.scores').waitFor();
  await page.evaluate(() => scrollTo(0, 0));
});
for (const message of messages) console.error(message);
await browser.close();
