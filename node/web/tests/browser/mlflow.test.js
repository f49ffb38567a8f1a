// Runs of MLflow clients on the page: their metrics without steps, models, datasets, relatives and tables.

import assert from 'node:assert/strict';
import { jobOfRun } from '../../src/core/job.js';
import { startSuite } from '../support/suite.js';

const { node, scenario, page, role, open, press, follow, see, texts } = await startSuite();

async function call(method, path, body) {
  const headers = { authorization: `Bearer ${node.token}`, 'content-type': 'application/json', connection: 'close' };
  const response = await fetch(`${node.url}/api/2.0/${path}`, { method, headers, body: JSON.stringify(body) });
  assert.ok(response.ok, path);
  return response.json();
}

const post = (path, body) => call('POST', `mlflow/${path}`, body);
const create = async (name, tags) => (await post('runs/create', { run_name: name, tags })).run.info.run_id;
const points = (key, values) => values.map((value, at) => ({ key, value, timestamp: Date.now() + 1000 * at }));

const run = await create('grid');
await create('trial', [{ key: 'mlflow.parentRunId', value: run }]);
await post('runs/log-batch', { run_id: run, metrics: [...points('score', [5, 5]), ...points('heat', [1, 2, 3])] });
await call('PUT', `mlflow-artifacts/artifacts/0/${run}/artifacts/t.json`, { columns: ['q', 'a'], data: [['x', [1]]] });
await post('runs/update', { run_id: run, status: 'FINISHED' });

scenario('a run shows its models, datasets and relatives, and nothing about a process', async () => {
  const { model_id } = (await post('logged-models', { name: 'tree', source_run_id: run })).model.info;
  await post('runs/outputs', { run_id: run, models: [{ model_id }] });
  await post('runs/log-model', { run_id: run, model_json: '{"artifact_path": "old"}' });
  await post('registered-models/create', { name: 'iris' });
  await post('model-versions/create', { name: 'iris', source: `models:/${model_id}` });
  await post('registered-models/alias', { name: 'iris', alias: 'champion', version: '1' });
  const dataset = { name: 'flowers', digest: 'abc', source_type: 'code', source: '{}' };
  await post('runs/log-inputs', { run_id: run, datasets: [{ dataset }] });
  await open(`/job/${jobOfRun(run)}`);
  await texts('[aria-label=Models] :is(dt, dd)', ['tree', 'iris v1 @champion', 'old', 'not registered']);
  await texts('[aria-label=Datasets] dt', ['flowers']);
  assert.equal(await page.getByText(/Run again|Edit and run|Reserved/).count(), 0);
  await follow('trial');
  await texts('[aria-label="Parent run"] a', ['grid']);
});

scenario('a second run of a job is not a child of its first one', async () => {
  await create('second', [{ key: 'fnode.job', value: jobOfRun(run) }]);
  await open(`/job/${jobOfRun(run)}`);
  await texts('[aria-label="Child runs"] a', ['trial']);
  await texts('[aria-label="Other runs of this job"] a', ['second']);
  await follow('second');
  await texts('[aria-label="Logged by the job"] a', ['grid']);
});

scenario('a repeated value is no curve, and values without steps are drawn over time', async () => {
  await open(`/job/${jobOfRun(run)}`);
  await role('img', 'heat, 1 curve').waitFor();
  await see('by time');
  await texts('[aria-label=Metrics] dt', ['score']);
  await open('/jobs');
  await see('heat curve');
});

scenario('a comparison draws several metrics, also those without steps, and keeps its ranking', async () => {
  const other = await create('other');
  await post('runs/log-batch', { run_id: other, metrics: [...points('score', [7]), ...points('heat', [4, 2])] });
  await open(`/compare?jobs=${[run, other].map(jobOfRun)}`);
  await texts('.bars .number', ['5', '7']);
  await press('Other metrics 1');
  await press('Pin heat');
  await see('by time');
  await page.reload();
  await role('img', 'heat, 2 curves').waitFor();
  await texts('figure h3', ['score', 'heat']);
  await see('other has the best score');
});

scenario('a slider goes through the images of a series', async () => {
  for (const step of [10, 2]) await call('PUT', `mlflow-artifacts/artifacts/0/${run}/artifacts/step-${step}.svg`, '');
  await open(`/job/${jobOfRun(run)}?tab=files`);
  await texts('.image-series :is(b, span)', ['step 10', '2 of 2']);
  await role('slider', 'Image of the series').press('ArrowLeft');
  await role('heading', 'step-2.svg').waitFor();
});

scenario('system metrics are shown as resources, and a run has no log', async () => {
  await post('runs/log-batch', { run_id: run, metrics: points('system/gpu_0_power_usage_watts', [70, 250]) });
  await open(`/job/${jobOfRun(run)}`);
  await texts('nav[aria-label=Job] a', ['Overview', 'Files', 'Resources', 'Details']);
  await follow('Resources');
  await role('img', 'GPU 0 power usage watts, 1 curve').waitFor();
});

scenario('huge steps freeze no chart, and long texts widen no screen', async () => {
  const long = 'W'.repeat(100);
  const { experiment_id } = await post('experiments/create', { name: long });
  const run_id = (await post('runs/create', { experiment_id, run_name: long })).run.info.run_id;
  const metrics = points('loss', [2, 1]).map((point, at) => ({ ...point, step: `${2n ** 62n + BigInt(at)}` }));
  await post('runs/log-batch', { run_id, metrics, params: [{ key: 'prompt', value: `${long.repeat(9)} the end` }] });
  await open(`/job/${jobOfRun(run_id)}`);
  await role('img', 'loss, 1 curve').waitFor();
  await press('Show all');
  await see('the end');
  await page.setViewportSize({ width: 400, height: 800 });
  for (const [route, text] of [
    ['/projects', 'All jobs'],
    [`/compare?jobs=${jobOfRun(run_id)}`, 'has the best'],
  ]) {
    await open(route).then(() => see(text));
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 400, route);
  }
  await page.setViewportSize({ width: 1440, height: 900 });
});

scenario('a logged table is shown as a table', async () => {
  await open(`/job/${jobOfRun(run)}?tab=files&file=artifacts/t.json`);
  await role('columnheader', 'q').waitFor();
  await role('cell', '[1]').waitFor();
});

scenario(
  'numbered texts and logged pages have steps, and the files of a model are no samples',
  async () => {
    const id = await create('writer');
    for (const name of ['said/9.txt', 'said/10.txt', 'm/MLmodel', 'm/requirements.txt', 'media/web/step_1.html'])
      await call('PUT', `mlflow-artifacts/artifacts/0/${id}/artifacts/${name}`, `<i>${name}</i>`);
    await post('runs/update', { run_id: id, status: 'FINISHED' });
    await open(`/job/${jobOfRun(id)}`);
    await texts('.samples option', ['said/*.txt', 'web']);
    await texts('.sample', ['"<i>said/10.txt</i>"']);
    await role('combobox', 'Text or table').selectOption('web');
    await page.frameLocator('.sample').locator('i').waitFor();
  },
  { allow: /Blocked script execution/ },
);
