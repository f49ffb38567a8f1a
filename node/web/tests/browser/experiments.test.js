// What experiments have changed and gained: pipelines as rows, keys of files, colours, and a model from a job.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { logIn, newPage } from '../support/browser.js';
import { logCurve } from '../support/lab.js';
import { becomes, controls, startSuite } from '../support/suite.js';

const suite = await startSuite({ config: 'page = "127.0.0.1:0"' });
const { lab, node, browser, page, scenario, open, press, follow, see, texts, confirm } = suite;
const project = join(lab.directory, 'trees');
mkdirSync(project);
const write = (name, text) => writeFileSync(join(project, name), text);
write(
  'train.sh',
  'cat params.yaml net.json > model.pt; printf "step,auc\\n0,0.5\\n1,0.$(grep -o "[0-9]" params.yaml)\\n" > log.csv',
);
write('fnode.toml', 'maximize = ["auc"]');
const steps = {
  prepare: { command: ['sh', '-c', 'echo 1 > rows'], files: ['train.sh'], cache: true },
  train: { command: 'sh train.sh', inputs: ['prepare'] },
};
write('p.yaml', JSON.stringify({ steps }));
const ids = {};
for (const [name, depth] of Object.entries({ deep: 9, shallow: 6 })) {
  write('params.yaml', `depth: ${depth}\n`);
  write('net.json', JSON.stringify({ '<b>key</b>': `<img src=x>${name}` }));
  ids[name] = (await node.json('pipeline', 'run', join(project, 'p.yaml'), '--name', name, '--wait')).id;
}
const colorOf = (name) =>
  page
    .locator('.line-legend button', { hasText: name })
    .locator('svg')
    .evaluate((key) => key.style.stroke);

scenario(
  'a pipeline is one row, and says what it has changed and gained',
  async () => {
    await open('/projects/trees');
    await texts('.job-table .job a.cut', ['shallow', 'deep']);
    await texts('tr.job b', ['0.9000']);
    await follow('shallow');
    await texts('.change li', [
      'params.yaml:depth 9 → 6',
      '<b>key</b> in net.json <img src=x>deep → <img src=x>shallow',
    ]);
    await see('−0.3000, worse');
    await follow('Compare them');
    await texts('.differences tr:has([title="setting:<b>key</b> in net.json"]) td span', [
      '<img src=x>deep',
      '<img src=x>shallow',
    ]);
    await texts('.file-change b', ['net.json', 'params.yaml']);
    await page.locator('.board canvas').first().waitFor();
  },
  { gate: true },
);

scenario('the best experiment is never grey, and keeps its colour', async () => {
  await open(`/compare?jobs=${ids.shallow},${ids.deep}`);
  const color = await colorOf('deep');
  const log = `printf 'step,auc\\n0,0.1\\n1,0.2\\n' > log.csv`;
  await Promise.all([...'abcdefghi'].map((name) => node.ended(node.submit(`run ${name}`, log, { project: 'trees' }))));
  await open('/projects/trees?charts=beside');
  await becomes(() => Promise.all(['deep', 'shallow'].map(colorOf)), [color, 'var(--line-strong)']);
});

scenario('a model is registered from the menu of its job', async () => {
  const { id } = await node.job('deep.train');
  await open(`/job/${id}`);
  await press('More actions');
  await press('Register a model');
  await confirm();
  await see('How it was made');
  const { version } = await node.json('model', 'show', 'trees/trees');
  assert.deepEqual([version.job, version.files], [id, 1]);
});

scenario('a version shows the scores that a later step of its pipeline has logged', async () => {
  const step = (name, script) => ({ name, job: { project: 'scored', command: ['sh', '-c', script], cpu_milli: 10 } });
  const definition = { steps: [step('train', 'echo 1 > model.pt'), step('evaluate', logCurve('auc', 1, '0.75'))] };
  await node.call('POST', '/pipelines', { name: 'scored', project: 'scored', definition });
  await node.ended('scored.evaluate');
  await open(`/job/${await node.ended('scored.train')}`);
  await press('More actions');
  await press('Register a model');
  await confirm();
  await texts('.choices td:is(.from-job, .from-job + td)', ['scored.train', '0.7500']);
});

scenario('a comparison shows texts as they were logged', async () => {
  const log = (name, text) => `echo '${JSON.stringify(['p', name, text])}' >> "$FNODE_TRACK"`;
  const run = (version, prefix) => node.ended(node.submit('text', `${log('v', version)}; ${log('prefix', prefix)}`));
  await open(`/compare?jobs=${await Promise.all([run('1.10', ''), run('1.1', 'a')])}`);
  await texts('.differences tr:has([title="param:v"]) td span', ['1.10', '1.1']);
  await texts('.differences tr:has([title="param:prefix"]) td span', ['""', 'a']);
});

scenario('each bar of a chart is in view, and each line of a job has a name', async () => {
  const script = [logCurve('auc', 1, 'i / 20'), logCurve('loss', 2, 's'), logCurve('eval_loss', 2, 's')].join(';');
  const id = await node.ended(node.submit('bar', script, { project: 'bars', array: '1-12' }));
  await open('/projects/bars?charts=beside');
  await becomes(
    () => page.locator('.bars').evaluate((bars) => [bars.children.length, bars.scrollHeight - bars.clientHeight]),
    [12, 0],
  );
  await open(`/job/${id}/1`);
  await texts('figure .line-key + span', ['eval_loss', 'loss']);
});

scenario('a closed project tells other users why they see no jobs', async () => {
  await node.ended(node.submit('secret', 'true', { project: 'closed' }));
  await node.json('project', 'member', 'add', 'closed', 'ada');
  const { page: other } = await newPage(browser);
  await logIn(other, await node.link({ user: 'eve', invite: 'read' }));
  await controls(other).open('/projects/closed');
  await controls(other).see('eve is not a member');
  await other.close();
});

scenario('the cache shows reused jobs, and the bars of the storage have their width', async () => {
  await open('/cache');
  await see('1 job did not have to run');
  await see('shallow.prepare');
  // The style sheets of charts and sweeps stay loaded.
  await open('/sweeps');
  await open(`/compare?jobs=${ids.deep}`);
  await open('/storage');
  await becomes(async () => (await page.locator('td .space-bar').first().boundingBox()).width > 100, true);
});
