// The exception of a script that does not know fnode, in every list, and the repetition of failed jobs.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { startSuite } from '../support/suite.js';

const { lab, node, scenario, page, role, field, open, press, follow, see, texts, confirm } = await startSuite();

const python = (code) => ({ project: 'demo', command: ['python3', '-c', code], cpu_milli: 10 });
const submit = (name, code, more) => node.ended(node.submit(name, '', { ...python(code), ...more }));
const inRow = (text) => page.locator('td').getByText(text).filter({ visible: true }).first().waitFor();
const RAISE = 'raise ValueError("no <b>rows</b>")';
const ERROR = 'ValueError: no <b>rows</b>';

scenario('the exception stands on Now, in the table, on the job and in the terminal', async () => {
  const id = await submit('plain', RAISE);
  await submit('quiet', 'import sys; sys.exit(3)');
  await submit('handled', `import traceback\ntry: 1 / 0\nexcept Exception: traceback.print_exc()\nexit(4)`);
  await submit('own', 'import foundations; raise KeyError("first\\nsecond")');
  await texts('.outcome .failure', ["KeyError: 'first\\nsecond'", 'exit code 4', 'exit code 3', ERROR]);
  await open('/jobs');
  await inRow('exit code 3');
  await field('Filter jobs').fill('error ~ ValueError');
  await texts('.job .worse', [ERROR]);
  await follow('plain');
  await texts('.notice b', [ERROR]);
  await page.getByText('Traceback', { exact: true }).click();
  await see('File "<string>", line 1');
  assert.match(await node.run('jobs', '--name', 'plain'), /ValueError: no <b>rows/);
  await assert.rejects(node.run('job', 'rerun', id, '--failed'), /is not an array/);
});

scenario('an array counts its failures by their cause, and repeats only those', async () => {
  const mended = join(lab.directory, 'mended');
  const code = `import os
index = int(os.environ["FNODE_ARRAY_INDEX"])
if not os.path.exists("${mended}"):
    assert index != 4, "bad shard"
    1 / (index not in (2, 5))`;
  const id = await submit('shards', code, { array: '1-6' });
  await inRow(/3 of 6 jobs completed (ZeroDivision|Assertion)Error/);
  await open(`/job/${id}`);
  const [zero, shard] = ['ZeroDivisionError: division by zero', 'AssertionError: bad shard'];
  await texts('.notice p', [`2 jobs: ${zero}`, `1 job: ${shard}`]);
  await texts('td .failure', [zero, shard, zero]);
  await follow('2 jobs');
  await texts('.job .job-link a', ['shards #5', 'shards #2']);
  await page.goBack();
  assert.equal((await node.job((await node.json('job', 'rerun', id, '--failed')).id)).indices, '2,4-5');

  writeFileSync(mended, '');
  await press('Repeat 3 failed');
  await confirm({ Memory: '256MiB' });
  await texts('.badge', ['Completed']);
  await texts('td .job-link a', ['shards #2', 'shards #4', 'shards #5']);
  const repeated = await node.job(page.url().split('/').at(-1));
  assert.equal(repeated.memory_bytes, 256 << 20);
  await assert.rejects(node.run('job', 'rerun', repeated.id, '--failed'), /no job of array .* has failed/);
});

scenario('the failed jobs of a selection are repeated', async () => {
  await submit('bad', RAISE, { project: 'chosen' });
  await submit('good', 'pass', { project: 'chosen' });
  await open('/projects/chosen');
  await role('checkbox', 'Select all').click();
  await press('Repeat 1 failed');
  await confirm();
  await press('Clear the selection');
  await texts('.job .job-link a', ['bad', 'good', 'bad']);
});

scenario('sweeps, pipelines and schedules show the exception', async () => {
  const metric = { name: 'loss', goal: 'minimize' };
  const definition = { metric, max_trials: 2, parameters: { lr: { min: 0.1, max: 1 } } };
  const { id: sweep } = await node.call('POST', '/sweeps', { job: python(RAISE), definition });
  await open(`/sweep/${sweep}`);
  await see(`2 trials: ${ERROR}`);
  await texts('.trials .failure', [ERROR, ERROR]);

  const steps = [{ name: 'train', job: python(RAISE) }];
  await node.call('POST', '/pipelines', { name: 'nightly', project: 'demo', definition: { steps } });
  await open('/pipelines');
  await inRow(`train: ${ERROR}`);
  await follow('nightly');
  await inRow(ERROR);

  await node.run(
    'schedule',
    'add',
    '0 0 1 1 *',
    '--name',
    'yearly',
    '--cpus',
    '0.1',
    '--no-bundle',
    '--',
    'python3',
    '-c',
    RAISE,
  );
  await node.call('POST', '/schedules/yearly/run');
  await open('/schedules/yearly');
  await inRow(ERROR);
  await open('/schedules');
  await inRow(ERROR);
});
