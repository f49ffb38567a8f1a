// The screens of sweeps: finding one, its charts and table, and every button.

import assert from 'node:assert/strict';
import { logIn, newPage } from '../support/browser.js';
import { logCurve } from '../support/lab.js';
import { becomes, controls, startSuite } from '../support/suite.js';

const suite = await startSuite({ config: 'page = "127.0.0.1:0"' });
const { lab, node, browser, scenario, role, field, open, press, follow, see, texts, keys, confirm } = suite;

scenario('a sweep is found, followed and controlled, and a guest only reads it', async () => {
  await keys('g', 's');
  await see('fnode sweep start sweep.yaml');
  // Trial 1 fails once, and trial 4 runs until it is stopped.
  const once = (number, action) => `[ $FNODE_TRIAL = ${number} ] && mkdir ${lab.directory}/${number} && ${action}`;
  const script = `${once(1, 'exit 1')}; ${once(4, 'sleep 3600')}; ${logCurve('loss', 2, '(i - 2) ^ 2 + 1 - s')}`;
  const command = ['sh', '-c', `cat "$FNODE_PARAMS_FILE"; ${script}`];
  const parameters = {
    lr: { min: 1e-4, max: 1, log: true },
    kind: ['a', 'b'],
    depth: { min: 1, max: 9, when: 'kind == "a"' },
  };
  const { id } = await node.call('POST', '/sweeps', {
    job: { project: 'demo', name: 'tuning', user: 'ada', command, cpu_milli: 10 },
    definition: {
      metric: { name: 'loss', goal: 'minimize' },
      max_trials: 5,
      parameters,
      first_trials: [{ kind: 'a' }, {}, { kind: 'b' }],
    },
  });
  await see('4 of 5');
  await keys('/');
  await field('Name, id, tag or command').fill('tuning');
  await keys('Enter');
  const trials = (...numbers) =>
    texts(
      '.trials tbody a',
      numbers.map((number) => `Trial ${number}`),
    );
  await trials(2, 3, 0);
  await see('not set');
  await open(`/sweep/${id}?brush=0.100,1.050,metric:loss`);
  await trials(3, 0);
  await press('Show all trials');
  await follow('1 failed');
  await trials(1);
  await follow('Trial 1');
  await follow('part of a sweep');
  await trials(2, 3, 0);

  const guest = controls((await newPage(browser)).page);
  const link = Object.assign(new URL(await node.link({ user: 'kim', invite: 'read' })), { hostname: '127.0.0.1' });
  await logIn(guest.page, link.href);
  await guest.open(`/job/${id}`);
  await guest.see('Best so far');
  await guest.texts('.page-head button', ['']);
  await guest.page.close();

  await press('Pause');
  await texts('.badge', ['Paused']);
  await press('Resume');
  await texts('.badge', ['Running']);
  await keys('s');
  await confirm();
  await texts('.badge', ['Stopped']);
  await press('Repeat failed');
  await confirm();
  await see('5 completed');
  await press('Add trials');
  await role('spinbutton', 'Number of trials').fill('1');
  await confirm();
  await trials(2, 1, 3, 0, 4, 5);
  await becomes(() => role('region', 'History').locator('circle').count(), 6);

  const sample = await node.call('GET', `/sweeps/${id}/trials?sort=sample&limit=3`);
  assert.deepEqual([sample.total, ...sample.trials.map((trial) => trial.number)], [6, 0, 2, 5]);

  await press('More actions');
  const lines = (await suite.download(() => press('Export the trials as CSV'))).trim().split('\r\n');
  assert.equal(lines.length, 7);
  assert.match(lines[0], /^number,job,state,value,.*param:lr/);
  assert.match(lines[3], /^2,[^,]+\/2,completed,0,/);
  await keys('c');
  await role('heading', 'Compare 6 jobs').waitFor();
});
