// Who can use the page: people with a keyboard or a screen reader, and colleagues who get a link.

import assert from 'node:assert/strict';
import axe from 'axe-core';
import { logIn, newPage } from '../support/browser.js';
import { logCurve } from '../support/lab.js';
import { becomes, controls, startSuite } from '../support/suite.js';

const suite = await startSuite({ config: 'page = "127.0.0.1:0"' });
const { node, browser, scenario, page, role, open, press, see, keys } = suite;

const script = logCurve('loss', 5, 'i + 1 / (s + 1)');
const { id: sweep } = await node.call('POST', '/sweeps', {
  job: { project: 'demo', name: 'tuning', command: ['sh', '-c', script], cpu_milli: 10 },
  definition: { metric: { name: 'loss', goal: 'minimize' }, max_trials: 3, parameters: { lr: { min: 0.1, max: 1 } } },
});
const job = await node.ended(node.submit('trained', script));
await node.ended(sweep);
const focused = () => page.evaluate(() => document.activeElement.tagName);

scenario('axe finds no fault on the screens, in light and dark', async () => {
  const steps = [{ name: 'train', job: { project: 'demo', command: ['false'], cpu_milli: 10 } }];
  const { id: pipeline } = await node.call('POST', '/pipelines', {
    name: 'nightly',
    project: 'demo',
    definition: { steps },
  });
  const screens = {
    '/': 'Ended',
    '/projects/demo': 'trained',
    [`/job/${job}`]: 'Peak memory',
    [`/job/${job}?tab=details`]: 'Attempts',
    [`/compare?jobs=${job},${sweep}/0,${sweep}/1`]: 'Scatter plot',
    '/sweeps': 'tuning',
    [`/sweep/${sweep}`]: 'Trial 2',
    [`/pipelines/${pipeline}`]: 'Show the log',
    '/nodes': 'ready',
    '/storage': 'Enough copies',
    '/people': 'in proportion',
  };
  await page.evaluate(axe.source);
  const faults = [];
  for (const [route, text] of Object.entries(screens)) {
    await open(route).then(() => see(text));
    for (const colorScheme of ['light', 'dark']) {
      await page.emulateMedia({ colorScheme });
      // Only colours differ between the themes.
      const options =
        colorScheme === 'dark'
          ? { runOnly: ['color-contrast', 'link-in-text-block'] }
          : { rules: { 'label-content-name-mismatch': { enabled: true } } };
      const { violations } = await page.evaluate(
        (options) => window.axe.run({ ...options, resultTypes: ['violations'] }),
        options,
      );
      faults.push(...violations.map(({ id, nodes }) => `${route} ${colorScheme} ${id} ${nodes[0].html}`));
    }
  }
  assert.deepEqual(faults, []);
});

scenario('the keyboard skips the top bar, and follows to a new screen', async () => {
  await keys('Tab');
  await role('button', 'Skip to the content').and(page.locator(':focus')).waitFor();
  await keys('Enter');
  assert.equal(await focused(), 'MAIN');
  await role('link', 'Projects').press('Enter');
  await becomes(focused, 'MAIN');
  await press('Find anything');
  await page.keyboard.type('trained\n');
  await see('Peak memory');
  await becomes(focused, 'MAIN');
});

scenario('a copied link has the address for the lab, and an invitation leads to it', async () => {
  await open(`/compare?jobs=${job}`);
  await press('Copy link');
  await see('Copied');
  const [link, invitation] = [await suite.clipboard(), await node.link({ user: 'kim', invite: 'submit' })];
  assert.equal(link, `${new URL(invitation).origin}/#/compare?jobs=${job}`);
  const guest = controls((await newPage(browser)).page);
  await guest.page.goto(link);
  await guest.see(`fnode page '${link}'`);
  await logIn(guest.page, invitation);
  await guest.see('Compare 1 job');
  await guest.page.close();
});
