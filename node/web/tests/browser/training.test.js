// What a real training leaves on the page: samples over steps, long noisy curves, paths as parameters, and ranks.

import assert from 'node:assert/strict';
import axe from 'axe-core';
import { readCsv } from '../../src/core/csv.js';
import { eventually } from '../support/lab.js';
import { becomes, startSuite } from '../support/suite.js';

const { lab, node, scenario, page, role, field, open, press, follow, see, texts, keys, download } = await startSuite();

const TRAINING = `
import foundations, json, sys
rate, seed = float(sys.argv[2]), int(sys.argv[4])
for step in range(6000):
    foundations.log_metric("train/loss", seed + (step % 7 == 0), step=step)
for step in range(0, 30, 10):
    foundations.log_metrics({"epoch": step // 10, "val/loss": rate / (step + 1), "lr": rate}, step=step)
    foundations.log_metric("word", f"word {step}", step=step)
    foundations.log_text("story", f"<b>seed {seed}</b>\\nstep {step}", step=step + seed)
    rows = [{"prompt": 'Say "yes", twice', "completion": "Yes, yes. " * 9 * at, "reward": step + at} for at in (1, 4)]
    foundations.log_table("answers", rows, step=step)
with open("appended.json", "w") as file:
    json.dump({"columns": ["step", "text"], "data": [[1, "a"], [2, "b"], [2, "c"]]}, file)
foundations.save_artifact("appended.json")
`;
const ids = [];
for (const [rate, seed] of ['0.1', '0.01'].flatMap((rate) => ['1', '2'].map((seed) => [rate, seed]))) {
  const command = ['python3', '-c', TRAINING, '--rate', rate, '--seed', seed, `--output-dir=runs/${rate}-${seed}`];
  ids.push(await node.submit(`lr${rate}-s${seed}`, '', { command }));
}
await Promise.all(ids.map((id) => node.ended(id)));

async function exported(query) {
  await open(`/projects/demo?charts=only&find=train&${query}`);
  await page.reload();
  await page.locator('.plot canvas').waitFor();
  await press('Ranges and export of train/loss');
  return readCsv(await download(() => press('CSV')));
}

scenario('tables and texts of a job are read over the steps, and a long cell hides no column', async () => {
  await open(`/job/${ids[0]}`);
  await texts('.sample td:last-child', ['21', '24']);
  for (const width of [390, 1440]) {
    await page.setViewportSize({ width, height: 900 });
    await becomes(() => page.locator('.sample').evaluate((it) => it.scrollWidth - it.clientWidth), 0);
  }
  await field('Texts by step').press('Home');
  await texts('.sample td:last-child', ['1', '4']);
  await follow('File');
  await field('File of the series').press('ArrowRight');
  await texts('.preview td:last-child', ['11', '14']);
  await open(`/job/${ids[0]}?text=word`);
  await press('Over steps');
  await texts('.sample', ['word 0', 'word 10', 'word 20']);
  await press('One step');
  await field('Text or table').selectOption('appended.json');
  await texts('.sample td:last-child', ['b', 'c']);
});

scenario('a comparison has the newest text of each job up to a step, without markup', async () => {
  await open(`/compare?jobs=${ids.slice(0, 2)}&text=story&at-step=11`);
  await texts('.sample', ['<b>seed 1</b>\nstep 10', '<b>seed 2</b>\nstep 0']);
  await field('Text or table').selectOption('answers');
  await texts('.sample td:last-child', ['11', '14', '11', '14']);
  await page.evaluate(axe.source);
  assert.deepEqual(await page.evaluate(async () => (await window.axe.run('.samples')).violations), []);
});

scenario('the CSV of a chart has every logged value, also when it is smoothed, grouped or zoomed', async () => {
  const logged = Array.from({ length: 6000 }, (_, step) => `${step},${1 + (step % 7 === 0)}`);
  for (const [query, titles] of [
    ['', 4],
    ['&smooth=0.9', 5],
  ]) {
    const [head, ...rows] = await exported(`q=lr0.1-s1${query}`);
    assert.equal(head.length, titles);
    assert.deepEqual(
      rows.map((row) => row.slice(1, 3).join()),
      logged,
    );
  }
  const [, ...rows] = await exported('q=lr0.1-&group=param:rate&zoom=700,800');
  assert.deepEqual(
    rows.map((row) => `${row[1]},${row[2] - 0.5}`),
    logged.slice(700, 801),
  );
});

scenario('options are parameters, the output directory follows the seed, and results come first', async () => {
  await open('/projects/demo?charts=beside');
  await press('Group');
  await press('Average over seeds');
  await texts('.group-name', ['rate 0.01', 'rate 0.1']);
  await keys('Escape');
  await texts('.board h3', ['val/loss', 'train/loss', 'lr', 'word', 'epoch']);
  const isInView = (charts) => charts.slice(0, 4).map((it) => it.getBoundingClientRect().bottom <= innerHeight);
  await becomes(() => page.locator('.board figure').evaluateAll(isInView), [true, true, true, true]);
  await open(`/compare?jobs=${ids}`);
  await becomes(() => field('Horizontal value').inputValue(), 'param:rate');
});

scenario('a job on two nodes shows on both, with the log and the resources of each rank', async () => {
  await lab.start('beta');
  const code = `import os, signal
rank = int(os.environ["NODE_RANK"])
held = b"x" * (rank << 26)
print("I am", rank, flush=True)
signal.pause()`;
  const { id } = await node.json(
    'submit',
    '--no-bundle',
    '--name=both',
    '--nodes=2',
    '--cpus=1',
    '--',
    'python3',
    '-c',
    code,
  );
  await texts('.node .block b', ['both', 'both']);
  await see('2 nodes 2 CPUs');
  for (const each of lab.nodes) {
    await open(`/nodes/${each.id}`);
    await page.locator('h1', { hasText: each.name }).waitFor();
    await see('both');
  }
  await open(`/job/${id}?tab=log`);
  await role('log').getByText('I am 0').waitFor();
  await field('Rank').selectOption('1');
  await role('log').getByText('I am 1').waitFor();
  const isLarge = (rank, expected) =>
    eventually(async () => {
      await field('Rank').selectOption(rank);
      await role('img', 'Memory, 1 curve').press('End');
      assert.equal(parseFloat(await page.locator('.tooltip .number').innerText()) > 60, expected);
    });
  await follow('Resources');
  await isLarge('0', false);
  await isLarge('1', true);
  await node.run('stop', id);
  await node.ended(id);
  await page.reload();
  await isLarge('1', true);
});
