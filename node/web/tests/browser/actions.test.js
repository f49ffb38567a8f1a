// Each action that cannot be undone: its dialog shows the node's preview, and the API then shows the effect.

import assert from 'node:assert/strict';
import fs from 'node:fs';
import { join } from 'node:path';
import { readCsv } from '../../src/core/csv.js';
import { logCurve } from '../support/lab.js';
import { becomes, startSuite } from '../support/suite.js';

const suite = await startSuite({ flags: ['--cpus', '8'] });
const { lab, node, page, role, field, open, press, see, texts, confirm } = suite;
const scenario = (name, run, allow) => suite.scenario(name, run, { gate: true, allow });

const read = (route) => node.call('GET', route);
const isGone = (route) => assert.rejects(read(route), /not_found/);
const effects = (...expected) => texts('.effects li', expected);
const menu = async (item, name = 'More actions') => [await press(name), await press(item)];

async function addModel(name, text) {
  const directory = join(lab.directory, name);
  fs.mkdirSync(directory, { recursive: true });
  fs.writeFileSync(join(directory, 'model.txt'), text);
  await node.run('model', 'add', name, directory, '--project', 'demo');
}

scenario(
  'a model keeps the metrics of its deleted job, until it is removed itself',
  async () => {
    const script = `echo weights > model.txt; ${logCurve('acc', 2, 's / 2')}`;
    const job = await node.ended(node.submit('maker', script, { params: '{"lr": 0.25}' }));
    await node.call('POST', '/models/digits/versions', { job, project: 'demo' });
    await open(`/job/${job}`);
    await menu('Delete');
    await effects('1 version keeps the parameters and metrics, but not the code and the log: model digits@v1.');
    await confirm();
    await isGone(`/jobs/${job}`);
    const { params, metrics } = (await read('/models/demo%2Fdigits')).made_by;
    assert.deepEqual([params, metrics], [{ lr: 0.25 }, { acc: 0.5 }]);
    await open('/models/demo/digits');
    await see('The job was deleted');
    await menu('Remove the model');
    await effects('1 version is removed: v1.');
    await confirm();
    await isGone('/models/demo%2Fdigits');
  },
  /404/,
);

scenario(
  'a deployment keeps the other models of its service, and a removal ends it',
  async () => {
    for (const [name, text] of [
      ['lin', '1'],
      ['other', '2'],
      ['lin', '3'],
    ])
      await addModel(name, text);
    const job = { command: ['sleep', '600'], cpu_milli: 10 };
    await node.call('POST', '/services', {
      name: 'both',
      project: 'demo',
      revision: { models: ['lin@v1', 'other@v1'], job },
    });
    await open('/models/demo/lin');
    await press('Deploy v2');
    await field('Service').selectOption('both');
    await see(/^Revision 2 .* goes from 0 % to 100 %/);
    await confirm();
    assert.deepEqual((await read('/services/both')).revisions[0].models, ['lin@v2', 'other@v1']);
    await menu('Remove');
    await see('It loses its 2 revisions for good.');
    await confirm();
    await isGone('/services/both');
  },
  /404/,
);

scenario(
  'a schedule keeps what has changed while its dialog was open',
  async () => {
    const job = { project: 'demo', command: ['echo', 'old'], cpu_milli: 1000 };
    await node.call('POST', '/schedules', { name: 'daily', settings: { pattern: '0 0 1 1 *', job } });
    await open('/schedules/daily');
    await press('Edit');
    await node.call('PATCH', '/schedules/daily', { job: { ...job, command: ['echo', 'new'], retries: 5 } });
    await role('spinbutton', 'CPUs').fill('2');
    await see('Later runs get --cpus=2.');
    await confirm();
    const { command, retries, cpu_milli: milli } = (await read('/schedules/daily')).job;
    assert.deepEqual([command, retries, milli], [['echo', 'new'], 5, 2000]);
    await menu('Remove');
    await confirm();
    await isGone('/schedules/daily');
  },
  /404/,
);

scenario(
  'a lost answer makes no second job, and the job is that of the session',
  async () => {
    const job = await node.ended(node.submit('once', 'true', { project: 'repeats' }));
    await open(`/job/${job}`);
    await press('Edit and run');
    let isLost = false;
    await page.route('**/rerun', async (route) => {
      if (isLost || route.request().headers()['fnode-preview']) return route.continue();
      isLost = true;
      await route.fetch();
      await route.abort();
    });
    await press('Run');
    await see('The node does not respond');
    await confirm();
    await page.unroute('**/rerun');
    const { jobs } = await read('/jobs?project=repeats');
    assert.deepEqual([jobs.length, jobs[0].user], [2, 'ada']);
  },
  /ERR_FAILED/,
);

scenario(
  'the removal of a node names its jobs, and the audit names the node',
  async () => {
    const beta = await lab.start('beta');
    await node.call('POST', '/users', { name: 'kim' });
    await becomes(async () => (await read('/nodes')).nodes.filter((it) => it.presence === 'alive').length, 2);
    const own = await beta.submit('own', 'sleep 600', { user: 'kim' });
    const pinned = await node.submit('pinned', 'sleep 600', { user: 'kim', nodes: ['beta'] });
    await becomes(async () => (await node.job(pinned)).state, 'running');
    await open(`/nodes/${beta.id}`);
    await menu('Remove', 'Manage beta');
    await effects(
      '1 job was submitted on it, and is stopped: own of kim.',
      '1 job can run nowhere else, and fails: pinned of kim.',
    );
    await confirm();
    await becomes(async () => [(await node.job(own)).state, (await node.job(pinned)).state], ['stopped', 'failed']);
    await open('/audit');
    await see('Remove: beta was removed permanently');
  },
  /404/,
);

scenario('a token names its user before it exists, and goes with that user', async () => {
  await node.call('POST', '/users', { name: 'guest' });
  await open('/people?tab=tokens');
  for (const name of ['first', 'second']) {
    await press('Create a token');
    assert.equal(await role('textbox', 'User').inputValue(), '');
    await role('textbox', 'Name').fill(name);
    await role('textbox', 'User').fill('guest');
    await effects('Whoever has the token acts as guest, and sees all projects of that user.');
    await press('Create the token');
    await press('Done');
  }
  await role('row', /first/).getByRole('button', { name: 'Revoke' }).click();
  await confirm();
  const names = async () => (await read('/tokens')).tokens.map((token) => token.name);
  assert.deepEqual(await names(), ['second']);
  await open('/people');
  await menu('Remove', 'Manage guest');
  await effects('User guest loses 1 token, and all secrets.');
  await confirm();
  assert.deepEqual(await names(), []);
});

scenario(
  'a new webhook replaces none',
  async () => {
    const hook = { url: 'http://127.0.0.1:1/first', events: ['storage'] };
    await node.call('POST', '/webhooks/chat', hook);
    await open('/webhooks');
    await press('Add a webhook');
    await role('textbox', 'Name').fill('chat');
    await role('textbox', 'URL').fill('http://127.0.0.1:1/second');
    await press('Save');
    await see('Webhook chat already exists');
    await press('Cancel');
    assert.equal((await read('/webhooks')).webhooks.chat.url, hook.url);
    await press('Remove');
    await becomes(async () => (await read('/webhooks')).webhooks, {});
  },
  /409/,
);

scenario('an export has the shown columns in full, and a filter clears the selection', async () => {
  const long = 'я'.repeat(400);
  const more = { project: 'shown', params: JSON.stringify({ long }) };
  await node.ended(node.submit("Ada's Тест", logCurve('acc', 3, '(s == 1) + 0.5'), more));
  await open('/projects/shown?column=max:acc');
  const [head, row] = readCsv(await suite.download(() => press('Export as CSV')));
  assert.deepEqual(
    ['max:acc', 'param:long'].map((column) => row[head.indexOf(column)]),
    ['1.5', long],
  );
  await page.locator('.job-scroller input[type=checkbox]').last().check();
  await see('1 selected');
  await field('Filter jobs').fill("ada's тест");
  await see('1 of 1 job');
  await texts('.selection-bar', []);
});

scenario(
  'a removed pipeline leaves its jobs, and a removed workspace nothing',
  async () => {
    const steps = [{ name: 'only', job: { command: ['true'], cpu_milli: 10 } }];
    const { id } = await node.call('POST', '/pipelines', { name: 'short', project: 'demo', definition: { steps } });
    await becomes(async () => (await read(`/pipelines/${id}`)).state, 'completed');
    const { job } = (await read(`/pipelines/${id}`)).steps[0];
    await open(`/pipelines/${id}`);
    await menu('Remove');
    await effects('1 step keeps its job.');
    await confirm();
    await isGone(`/pipelines/${id}`);
    assert.equal((await node.job(job.id)).state, 'completed');

    await node.call('POST', '/workspaces', { name: 'desk', user: 'ada', tools: { idle: 'sleep 600' } });
    await node.call('POST', '/workspaces/desk/stop');
    await open('/workspaces/desk');
    await menu('Remove');
    await see('All its files and saves are deleted.');
    await confirm();
    await isGone('/workspaces/desk');
  },
  /404/,
);

scenario('a quota keeps the limits that have changed while its dialog was open', async () => {
  await node.call('POST', '/users', { name: 'lee', settings: { quota: { gpus: 1, queued: 5 } } });
  await open('/people');
  await menu('Set the quota', 'Manage lee');
  await node.call('PATCH', '/users/lee', { limits: { gpus: 4 } });
  await role('spinbutton', 'CPUs').fill('2');
  await role('spinbutton', 'Waiting jobs').fill('');
  await confirm();
  assert.deepEqual((await read('/users/lee')).quota, { cpu_milli: 2000, gpus: 4, queued: null, stored_bytes: null });
});

scenario('a schedule whose token has ended runs again after it is taken over', async () => {
  await node.call('POST', '/users', { name: 'leaver' });
  const { info, token } = await node.call('POST', '/tokens', { name: 'nightly', user: 'leaver', scope: 'write' });
  const settings = { pattern: '0 0 1 1 *', job: { project: 'demo', command: ['true'] } };
  await node.call.call({ url: node.url, token }, 'POST', '/schedules', { name: 'nightly', settings });
  await node.call('DELETE', `/tokens/${info.id}`);
  const state = async () => {
    const { has_lost_token: isLost, next } = await read('/schedules/nightly');
    return [isLost, next.length > 0];
  };
  await becomes(state, [true, false]);
  await open('/schedules/nightly');
  await press('Take it over');
  await confirm();
  await becomes(state, [false, true]);
});
