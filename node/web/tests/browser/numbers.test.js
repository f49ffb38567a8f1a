// Compares what the page draws and prints with values that the test computes from the logged points.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { sum } from '../../src/core/format.js';
import { eventually } from '../support/lab.js';
import { becomes, isThorough, startSuite } from '../support/suite.js';

const { lab, node, scenario, page, role, field, open, press, follow, see, texts, keys, confirm, clipboard } =
  await startSuite();

const mean = (values) => sum(values, Number) / values.length;
const near = (actual, expected, share) =>
  assert.ok(Math.abs(actual - expected) <= share * Math.abs(expected), `${actual} is not near ${expected}`);

/** A drawn point stands for a section, so it may have any value of the points within `reach`. A pixel is 2 %. */
function matches(actual, values, step, reach) {
  const section = values.slice(Math.max(0, step - reach), step + reach + 1);
  near(actual, Math.max(Math.min(...section), Math.min(actual, Math.max(...section))), reach ? 0.025 : 0.002);
}

/** Log-normal noise with this mean. Its peaks are far above the mean. */
function noise(length, average, seed) {
  const random = () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647;
  const normal = () => Math.sqrt(-2 * Math.log(random())) * Math.cos(2 * Math.PI * random());
  return Array.from({ length }, () => average * Math.exp(0.8 * normal() - 0.32));
}

/** The average that docs/reference/metrics.md defines, over all points. `steps` is the length of the axis. */
function smoothed(values, steps) {
  const decay = 0.92 ** Math.min(1, 1000 / steps);
  let [total, weights] = [0, 0];
  return values.map((value) => (total = total * decay + value) / (weights = weights * decay + 1));
}

function submitCurve(name, values, then = 'true', more = {}) {
  const [file, now] = [join(lab.directory, name), Date.now() / 1000];
  writeFileSync(file, values.map((value, step) => `["m","loss",${value},${step},${now}]\n`).join(''));
  return node.submit(name, `cat ${file} >> "$FNODE_TRACK"; ${then}`, more);
}

/** The rows of the tooltip, by the name of their line. */
async function readTooltip() {
  const number = (text) => Number(text.replace(/[^\d.e-]/g, '').replace(/^e/, ''));
  const rows = await page
    .locator('.tooltip .row')
    .evaluateAll((rows) =>
      rows.map((row) =>
        [
          row.querySelector('.cut'),
          row.querySelector('.faint') ?? row.parentNode.firstElementChild,
          row.lastElementChild,
        ].map((it) => it.textContent),
      ),
    );
  return Object.fromEntries(rows.map(([name, step, value]) => [name, { step: number(step), value: number(value) }]));
}

/** Records the lines and the labels that canvases get from now on. */
function recordDrawing() {
  const { prototype } = CanvasRenderingContext2D;
  function spy(name, record) {
    const original = prototype[name];
    prototype[name] = function (...values) {
      record(this, ...values);
      return original.apply(this, values);
    };
  }
  let points = [];
  spy('clearRect', () => (window.drawing = { lines: [], labels: [] }));
  spy('beginPath', () => (points = []));
  spy('lineTo', (_, x, y) => points.push([x, y]));
  spy('stroke', (context) => points.length > 100 && context.globalAlpha === 1 && window.drawing.lines.push(points));
  spy('fillText', (context, text, x, y) =>
    window.drawing.labels.push({ text, x, y, isLeft: context.textAlign === 'right' }),
  );
}

/** The drawn lines as pairs of step and value, read off the labels of the axes as a person would. */
async function readDrawing() {
  const { lines, labels } = await page.evaluate(() => window.drawing);
  function scale(axis) {
    const marks = labels.filter((label) => label.isLeft === (axis === 'y'));
    const [[from, low], [to, high]] = [marks[0], marks.at(-1)].map((it) => [
      it[axis],
      Number(it.text.replaceAll(',', '')),
    ]);
    return (pixel) => low + ((pixel - from) * (high - low)) / (to - from);
  }
  const [stepAt, valueAt] = [scale('x'), scale('y')];
  return lines.map((line) => line.map(([x, y]) => [stepAt(x), valueAt(y)]));
}

/** Number of points of the long curve for each drawn one. */
const SECTION = 20;
const curves = { better: noise(20_000, 0.42, 1), worse: noise(1000, 0.52, 2) };
const ids = await Promise.all(Object.entries(curves).map((curve) => node.ended(submitCurve(...curve))));

async function checkTooltips(expected, reach) {
  await keys('Home');
  for (let times = 0; times < 8; times++) {
    await keys('PageDown', 'PageDown', 'PageDown', 'PageDown');
    const rows = await readTooltip();
    assert.deepEqual(Object.keys(rows).sort(), Object.keys(expected));
    for (const [name, { step, value }] of Object.entries(rows)) matches(value, expected[name], step, reach);
  }
}

scenario(
  'a smoothed curve is the moving average of all logged points, and not of their peaks',
  async () => {
    await page.evaluate(recordDrawing);
    await open(`/compare?jobs=${ids}&smooth=0.92`);
    const expected = { better: smoothed(curves.better, 20_000), worse: smoothed(curves.worse, 20_000) };
    await role('img', 'loss, 2 curves').focus();
    await eventually(async () => {
      const lines = await readDrawing();
      assert.equal(lines.length, 2);
      for (const line of lines) {
        const values = line.at(-1)[0] > 2000 ? expected.better : expected.worse;
        const points = line.filter(([step]) => step > 300 && step < values.length - 50);
        for (const [step, value] of points) matches(value, values, Math.round(step), SECTION);
        near(mean(points.map(([, value]) => value)), mean(values.slice(300)), 0.025);
      }
    });
    await checkTooltips(expected, SECTION);
  },
  { gate: true },
);

scenario('a curve that is not smoothed shows logged points with their own steps', async () => {
  await open(`/compare?jobs=${ids}`);
  await role('img', 'loss, 2 curves').focus();
  await checkTooltips(curves, 0);
});

scenario('a zoom smooths single points', async () => {
  await open(`/job/${ids[0]}?smooth=0.92&zoom=7000,7500`);
  await role('img', 'loss, 1 curve').focus();
  await eventually(async () => {
    await keys('End');
    assert.equal((await readTooltip()).loss.step, 7500);
  });
  near((await readTooltip()).loss.value, smoothed(curves.better, 500)[7500], 0.001);
});

const SEED = '1234567890123456789';
const odd = [];
for (const [rate, decay, loss, layer] of isThorough
  ? [
      [1e-5, 0.9, -1e-7, 10],
      [8.851234567e-5, 0.99995, 123456789012, 2],
      [0.5, undefined, -98765432, 1],
    ]
  : []) {
  const optimizer = { learning_rate: rate, moving_average_decay: decay };
  const params = JSON.stringify({ model: { optimizer }, layer: `layer/${layer}` }).replace('{', `{"seed":${SEED},`);
  const script = `echo '["m","loss",${loss},0,1]' >> "$FNODE_TRACK"`;
  const command = ['sh', '-c', script, 'a-long-name-of-a-program'];
  odd.push(await node.ended(node.submit('', '', { project: 'odd', params, command })));
}

const cutCells = (selector) =>
  page
    .locator(selector)
    .evaluateAll((cells) => cells.filter((it) => it.scrollWidth > it.clientWidth).map((it) => it.textContent));

scenario('the table cuts no number in any font, and sorts names by their numbers', async () => {
  const columns = [
    'metric:loss',
    'param:seed',
    'param:model.optimizer.learning_rate',
    'param:model.optimizer.moving_average_decay',
    'param:layer',
  ];
  for (const size of ['13px', '19px']) {
    await page.reload();
    await page.evaluate((size) => document.documentElement.style.setProperty('--text-s', size), size);
    await open(`/projects/odd?sort=param:layer&baseline=${odd[0]}&${columns.map((it) => `column=${it}`).join('&')}`);
    await texts('tr.job td:last-child', ['layer/1', 'layer/2', 'layer/10']);
    await texts('tr.job:nth-child(3) td:nth-child(n + 3) > :first-child', [
      '123,456,789,012',
      SEED,
      '8.851e-5',
      '0.99995',
      'layer/2',
    ]);
    await see('+123,456,789,012');
    assert.deepEqual(await cutCells('td:nth-child(n + 3), .delta'), []);
  }
});

scenario('a long integer is shown and copied exactly', async () => {
  const logged = node.submit('logged', `echo '["p","seed",${SEED}]' >> "$FNODE_TRACK"`);
  for (const id of [odd[0], await node.ended(logged)]) {
    await open(`/job/${id}`);
    await see(SEED);
    await press('Copy as JSON');
    await eventually(async () => assert.match(await clipboard(), new RegExp(`"seed": ${SEED}\\b`)));
  }
});

scenario('a comparison shows whole names, what differs in commands, and jobs that lack a parameter', async () => {
  await open(`/compare?jobs=${odd}`);
  await role('rowheader', 'model.optimizer.moving_average_decay').waitFor();
  assert.deepEqual(await cutCells('.differences :is(th, td)'), []);
  for (const selector of ['.differences thead a', '.differences tr:has([title=command]) td', '.figure .title']) {
    const labels = await page.locator(selector).allTextContents();
    assert.ok(labels.length >= 3 && new Set(labels).size === labels.length, String(labels));
  }
  const axes = await page.locator('.handle').count();
  const paths = await page.locator('.mark path').evaluateAll((all) => all.map((path) => path.getAttribute('d')));
  assert.deepEqual(
    paths.map((path) => path.split('C').length),
    [axes, axes, axes],
  );
  await field('Horizontal value').selectOption('model.optimizer.moving_average_decay');
  await page.locator('.mark', { hasText: '-98,765,432 at not set' }).waitFor();
});

scenario(
  'an edited trial runs with the parameters that it records',
  async () => {
    const { id } = await node.call('POST', '/sweeps', {
      job: { project: 'demo', name: 'tuning', command: ['echo', 'got', '${lr}', '--opt=${opt}'], cpu_milli: 10 },
      definition: { method: 'grid', parameters: { lr: [0.5], opt: ['sgd'] } },
    });
    await open(`/job/${await node.ended(`${id}/0`)}`);
    await press('Edit and run');
    await confirm({ Parameters: '{"lr": 0.04, "opt": "adam"}' });
    await texts('.log div', ['got 0.04 --opt=adam']);

    await press('Edit and run');
    await role('textbox', 'Parameters').fill('{"lr": 0.04, "opt": "lion"}');
    await press('Run');
    await see('the command gives it adam');
    await role('textbox', 'Parameters').fill('{"lr": 0.04, "opt": "adam"}');
    await field('Command').fill('echo got 0.04 --opt=lion');
    await confirm();
    await texts('.log div', ['got 0.04 --opt=lion']);
    // The parameter that has changed comes first.
    await texts('[aria-label=Parameters] dd', ['lion', '0.04']);
  },
  { allow: /status of 400/ },
);

scenario('Now lists jobs by their end, keeps my failures, and names the job that another one needed', async () => {
  const gate = join(lab.directory, 'fail');
  const long = await node.submit('long', `until [ -e ${gate} ]; do sleep 0.1; done; exit 1`, { user: 'ada' });
  const quick = async (prefix) => {
    for (let at = 0; at < 6; at++) await node.ended(node.submit(prefix + at, 'true'));
  };
  const ended = (...names) => texts('[aria-label=Ended] .job-link a', names);
  await quick('a');
  writeFileSync(gate, '');
  await ended('long', 'a5', 'a4', 'a3', 'a2', 'a1');
  await quick('b');
  await node.ended(node.submit('many', 'true', { array: '1-8' }));
  await ended('many', 'b5', 'b4', 'b3', 'b2', 'b1', 'long');
  await node.submit('next', 'true', { after: [{ job: long }] });
  await follow('next');
  await becomes(() => page.getByRole('alert').innerText(), 'Job long, on which it depends, did not end as required.');
});

scenario('a job that runs on another node is smoothed alike', async () => {
  await lab.start('beta');
  const id = await eventually(() => submitCurve('remote', curves.better, 'sleep 3600', { nodes: ['beta'] }));
  await eventually(async () => assert.equal((await node.job(id)).metrics.loss.count, 20_000));
  await open(`/job/${id}?smooth=0.92`);
  await role('img', 'loss, 1 curve').focus();
  await checkTooltips({ loss: smoothed(curves.better, 20_000) }, SECTION);
});
