// Several runs in one directory: their comparison, the origin of a model, and a new name.

import assert from 'node:assert/strict';
import { mkdirSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import { startSuite } from '../support/suite.js';

const { lab, node, page, scenario, open, press, see, texts, confirm } = await startSuite();
const project = join(lab.directory, 'project');
mkdirSync(project);

async function run(name, script, ...options) {
  writeFileSync(join(project, 'step.sh'), script);
  await node.run('run', project, '--name', name, ...options, '--', 'sh', 'step.sh');
  return (await node.job(name)).id;
}

await run('prepare', 'seq 1 300 > rows.txt');
await node.run('dataset', 'add', 'rows', join(project, 'rows.txt'), '--project', basename(project));
const base = await run('base', 'seq 2 300 > base.pt', '--env', 'RATE=0.1');
const tune = await run('tune', 'tac base.pt > tuned.pt', '--env', 'RATE=0.2', '--dataset', 'rows', '--cpus', '0.5');
await node.run('model', 'add', 'tuned', join(project, 'tuned.pt'), '--project', basename(project));

scenario('a comparison begins with what the jobs got, and has no old output as code', async () => {
  await open(`/compare?jobs=${base},${tune}`);
  const groups = ['Code', 'Data', 'Variables', 'Options', 'Run', 'Submitted results of earlier jobs'];
  await see('dataset rows');
  const shown = await page.locator('.differences td[colspan] b').allTextContents();
  // The durations may be equal.
  assert.deepEqual(
    shown,
    groups.filter((group) => group !== 'Run' || shown.includes(group)),
  );
  await texts('.differences tr:has([title="variable:RATE"]) td span', ['0.1', '0.2']);
  await texts('.file-change b', ['step.sh']);
});

scenario('a model that was added from a fetched file shows the jobs before it', async () => {
  await open('/models/project/tuned');
  await texts('.origin li > .row a', ['tune', 'prepare', 'base']);
  await see('rows@v1 from prepare');
  await see('base.pt from base');
});

scenario('a job that has ended gets a new name', async () => {
  await open(`/job/${tune}`);
  await see('base.pt from base');
  await press('More actions');
  await press('Rename');
  await confirm({ Name: 'winner' });
  await page.getByRole('heading', { name: 'winner' }).waitFor();
  assert.equal((await node.job('winner')).id, tune);
});

scenario('the files of a job are its results, each once', async () => {
  const save = "import foundations; foundations.save_artifact('both.txt')";
  const id = await run('saves', `echo 1 > both.txt; echo 2 > written.txt; python3 -c "${save}"`);
  await open(`/job/${id}?tab=files&file=files/both.txt`);
  await texts('.file-browser nav > p', ['Artifacts', 'Created or changed']);
  await texts('.file-browser nav .cut', ['both.txt', 'written.txt']);
  await texts('.file-browser nav [aria-current=true] .cut', ['both.txt']);
});

scenario('a retraction shows what has used the job, and can be undone', async () => {
  const cleaning = await run('clean', 'seq 7 300 > clean.txt');
  const fit = await run('fit', 'wc -l clean.txt');
  await open(`/job/${cleaning}`);
  await press('More actions');
  await press('Retract');
  await see('used clean.txt');
  await confirm({ Reason: 'rows are missing' });
  await see('This result was retracted: rows are missing');
  assert.match((await node.job(fit)).retracted, /^rows are missing/);
  await press('More actions');
  await press('Undo the retraction');
  await see('The reason was: rows are missing');
  await confirm();
  await see('Restored 2 jobs');
  assert.ok(!(await node.job(fit)).retracted);
});
