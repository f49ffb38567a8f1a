// Groups of jobs, and the board of charts beside the table and in a comparison.

import assert from 'node:assert/strict';
import axe from 'axe-core';
import { readCsv } from '../../src/core/csv.js';
import { eventually } from '../support/lab.js';
import { becomes, startSuite } from '../support/suite.js';

const { node, scenario, page, role, field, open, press, follow, see, texts, keys, confirm, download } =
  await startSuite();

/** The three seeds of a rate are 0.1 apart, so their deviation is 0.1. One job diverges, and one has a spike. */
const TRAINING = `
import foundations
rate, seed = map(foundations.load_parameters().get, ("rate", "seed"))
for step in range(3000):
    foundations.log_metric("train/loss", rate + seed / 10 + step / 1000, step=step)
    foundations.log_metric("epoch", step // 300, step=step)
    if step % 300 == 299:
        diverged = (rate, seed) == (2, 2) and step > 1500
        loss = float("nan") if diverged else 5 - rate + seed / 10 - step // 300 / 10
        foundations.log_metric("val/loss", loss, step=step)
    if step < 100:
        foundations.log_metric("train/norm", 1e6 if step == 50 else 1 + step / 100, step=step)
foundations.log_metric("test_acc", rate / 4 + seed / 10)`;

const submitted = [];
for (const rate of [1, 2]) {
  for (const seed of [0, 1, 2]) {
    const request = { command: ['python3', '-c', TRAINING], params: JSON.stringify({ rate, seed, model: 'net' }) };
    submitted.push(await node.submit(`r${rate}s${seed}`, '', request));
  }
}
const ids = await Promise.all(submitted.map((id) => node.ended(id)));

const chart = (name, curves) => role('img', `${name}, ${curves} curve${curves === 1 ? '' : 's'}`);
const titles = (...expected) => texts('.board figure h3', expected);
const slide = (weight) => role('slider', 'Smoothing').fill(String(weight));
const tooltip = () => page.locator('.tooltip').evaluate((it) => it.innerText.replace(/\s+/g, ' '));

async function exported(name, format) {
  await press(`Ranges and export of ${name}`);
  const text = await download(() => press(format));
  await keys('Escape');
  return format === 'CSV' ? readCsv(text) : text;
}

/** Reads the labels of the vertical axis from the exported picture. */
async function highestTick(name) {
  const svg = await exported(name, 'SVG');
  return Math.max(...[...svg.matchAll(/"end">([^<]+)/g)].map(([, text]) => Number(text.replaceAll(',', ''))));
}

scenario('groups have a mean and a deviation in the table, and are sorted by their mean', async () => {
  await open('/projects/demo?column=metric:val/loss&column=metric:test_acc');
  await press('Group');
  await press('Average over seeds');
  await texts('.group-name', ['rate 1', 'rate 2']);
  await press('No groups');
  await role('checkbox', /rate/).check();
  await role('checkbox', /model/).check();
  await keys('Escape');
  await texts('.group-name', ['rate 1, model net', 'rate 2, model net']);
  await texts('.group .number > *', [
    '3.2000',
    '± 0.1000',
    '0.3500',
    '± 0.1000',
    '2.1500',
    '± 0.0707 (2 of 3)',
    '0.6000',
    '± 0.1000',
  ]);
  await texts('.group b', []);
  const isCut = (cells) => cells.some((it) => it.scrollWidth > it.clientWidth);
  assert.equal(await page.locator('.group :is(.number, .delta)').evaluateAll(isCut), false);
  await press('test_acc');
  await texts('tr.job a', ['r2s2', 'r2s1', 'r2s0', 'r1s2', 'r1s1', 'r1s0']);
  await press('Export as CSV');
  const [head, best] = readCsv(await download(() => press('Means of the groups')));
  assert.deepEqual(head.slice(0, 4), ['param:rate', 'param:model', 'jobs', 'metric:test_acc mean']);
  assert.equal(best.map((cell) => Number(Number(cell).toFixed(4)) || cell).join(), '2,net,3,0.6,0.1,3,2.15,0.0707,2');
  await press('Close all');
  await page.locator('.group button').last().click();
  await texts('tr.job a', ['r1s2', 'r1s1', 'r1s0']);
});

scenario('a group is drawn as its mean with a band, also when the curves are long', async () => {
  await open('/projects/demo?group=param:rate&charts=only&find=loss|acc');
  await chart('val/loss', 2).focus();
  await keys('End');
  await becomes(tooltip, 'Step 2999 rate 1 3.2000 ± 0.1000 rate 2 2.1500 ± 0.0707 (2 of 3)');
  await texts('.bars .number', ['0.3500', '± 0.1000', '0.6000', '± 0.1000']);
  const [head, ...rows] = await exported('train/loss', 'CSV');
  assert.deepEqual(head, ['group', 'step', 'train/loss mean', 'deviation', 'min', 'max', 'jobs']);
  assert.equal(rows.length, 6000);
  for (const [group, step, ...numbers] of rows) {
    const mean = Number(group.at(-1)) + 0.1 + step / 1000;
    [mean, 0.1, mean - 0.1, mean + 0.1, 3].forEach((it, at) => assert.ok(Math.abs(numbers[at] - it) < 1e-9, step));
  }
  const canvas = chart('train/loss', 2).locator('canvas');
  const paintedPixels = () =>
    canvas.evaluate((it) => {
      const copy = new OffscreenCanvas(it.width, it.height).getContext('2d');
      copy.drawImage(it, 0, 0);
      return copy.getImageData(0, 0, it.width, it.height).data.filter((alpha, at) => at % 4 === 3 && alpha).length;
    });
  for (const band of ['error', 'none']) {
    const before = await paintedPixels();
    await field('Band').selectOption(band);
    await becomes(async () => (await paintedPixels()) < before - 1000, true);
  }
});

scenario('sections, pins, the legend and the settings are saved with a view', async () => {
  await open('/projects/demo');
  await press('Both');
  await titles('test_acc', 'epoch', 'val/loss', 'train/loss', 'train/norm');
  await press('Pin val/loss');
  await press('Other metrics 2');
  await titles('val/loss', 'train/loss', 'train/norm');
  await role('group', 'Legend').getByText('r1s0').click();
  await chart('val/loss', 5).waitFor();
  await becomes(() => page.locator('tr.job .line-key').count(), 5);
  await slide(0.5);
  await field('Horizontal axis').selectOption('epoch');
  await field('Find a chart').fill('^(train|val)/l');
  await titles('val/loss', 'train/loss');
  await press('Views');
  await press('Save this view');
  await confirm({ Name: 'Losses' });
  await page.goto(`${node.url}/#/jobs`);
  await page.reload();
  await press('Views');
  await follow('Losses');
  await titles('val/loss', 'train/loss');
  await chart('val/loss', 5).focus();
  await keys('Home', 'ArrowRight');
  await becomes(async () => (await tooltip()).startsWith('epoch 1 smoothed r1s2 4.1333 '), true);
  await role('group', 'Legend')
    .getByText('r2s2')
    .click({ modifiers: ['Shift'] });
  await chart('val/loss', 1).focus();
  await keys('End');
  await becomes(tooltip, 'epoch 9 smoothed r2s2 no number');
  await press('Show 5 hidden');
  await field('Find a chart').fill('nothing');
  await press('Show 5 charts');
  await chart('val/loss', 6).waitFor();
});

scenario('ranges are typed, outliers are ignored, and a chart fills the screen', async () => {
  await open('/projects/demo?charts=only&find=norm');
  await chart('train/norm', 6).waitFor();
  assert.equal(await highestTick('train/norm'), 1e6);
  await press('Show train/norm on the full screen');
  await becomes(async () => (await chart('train/norm', 6).boundingBox()).height > 700, true);
  await press('Ranges and export of train/norm');
  await field('Ignore outliers').check();
  await keys('Escape');
  assert.equal(await highestTick('train/norm'), 2);
  await press('Ranges and export of train/norm');
  for (const [label, text] of Object.entries({ 'Y from': '9', 'Y to': '5', 'X from': '10', 'X to': '12' }))
    await field(label).fill(text);
  await press('Apply');
  await see('must start below its end');
  await field('Y from').fill('');
  await press('Apply');
  await page.reload();
  await chart('train/norm', 6).waitFor();
  assert.equal(await highestTick('train/norm'), 5);
  const rows = await exported('train/norm', 'CSV');
  assert.deepEqual([rows.length, rows[1]], [19, ['r2s2', '10', '1.1', ids[5]]]);
  const parse = async (svg) => {
    const image = Object.assign(new Image(), { src: `data:image/svg+xml,${encodeURIComponent(svg)}` });
    return image.decode().then(() => image.width);
  };
  assert.equal(await page.evaluate(parse, await exported('train/norm', 'SVG')), 720);
  await keys('Escape');
  await role('button', 'Group').waitFor();
});

scenario('a zoom on a metric as x axis loads single points', async () => {
  await open('/projects/demo?charts=only&find=epoch&q=r1s0&axis=metric:train/loss&zoom=2.4985,2.5015');
  await eventually(async () => {
    const points = (await exported('epoch', 'CSV')).slice(1).map(([, x, y]) => `${Number(x).toFixed(3)} ${y}`);
    assert.deepEqual(points, ['2.499 4', '2.500 5', '2.501 5']);
  });
});

scenario('a comparison keeps the groups of the table, and ranks them', async () => {
  await open('/projects/demo?group=param:rate');
  await field('Select all').click();
  await press('Compare 6');
  await field('Metric').selectOption('val/loss');
  await chart('val/loss', 2).waitFor();
  await texts('.group-results td:nth-child(n + 2)', ['3', '2.1500', '± 0.0707 (2 of 3)', '3', '3.2000', '± 0.1000']);
  await press('Pin val/loss');
  await titles();
  await press('train 2');
  await titles('train/loss', 'train/norm');
});

scenario('charts follow a running job', async () => {
  const log = (step) => `echo '["m","loss",${step},${step},1]' >> "$FNODE_TRACK"`;
  const gate = `${node.home}-gate`;
  await node.submit('live', `${log(0)}; ${log(1)}; until [ -e ${gate} ]; do sleep 0.1; done; ${log(2)}; sleep 3600`, {
    project: 'live',
  });
  await open('/projects/live?charts=beside&group=name');
  await chart('loss', 1).focus();
  await node.submit('gate', `touch ${gate}`, { project: 'other' });
  await becomes(() => keys('End').then(tooltip), 'Step 2 name live 2');
});

scenario('odd names, values and addresses break no chart', async () => {
  const program = `
import foundations, os
index = int(os.environ["FNODE_ARRAY_INDEX"])
foundations.log_param("a,b", [None, "<b>", {"x": 1}, "<b>"][index])
for step in range(3):
    values = {"a,b&c=d:e": step + index, "/pinned/x": 1.7e308 * (-1) ** index, "text": "word", "tiny": 1e-12 * step}
    for name, value in {**values, "nan": float("nan"), **{f"norm/{at}": at for at in range(300)}}.items():
        foundations.log_metric(name, value, step=step)
    foundations.log_metric("stepless", step, step=0)`;
  await node.ended(node.submit('odd', '', { project: 'odd', array: '0-3', command: ['python3', '-c', program] }));
  await page.setViewportSize({ width: 1440, height: 1500 });
  await open('/projects/odd?charts=only&group=param:a,b&smooth=constructor&band=__proto__&zoom=1,x&full=gone&drawn=-1');
  await press('Pin a,b&c=d:e');
  await press('Ranges and export of a,b&c=d:e');
  await field('Y to').fill('20');
  await press('Apply');
  await page.reload();
  await texts('[aria-label=Pinned] h3', ['a,b&c=d:e']);
  await chart('a,b&c=d:e', 3).waitFor();
  assert.equal(await highestTick('a,b&c=d:e'), 20);
  await see('by time');
  for (const more of [
    'scale=log&smooth=0.9',
    'axis=metric:tiny',
    'axis=metric:/pinned/x',
    'axis=time&trim=/pinned/x',
  ]) {
    await open(`/projects/odd?charts=only&group=param:a,b&${more}`);
    await chart('/pinned/x', 3).press('End');
    assert.doesNotMatch(await exported('/pinned/x', 'SVG'), /NaN|Infinity/, more);
  }
  await open('/projects/odd?charts=only&axis=metric:text');
  await see('No visible job has tiny and text at the same steps.');
  await press('Show 12 more charts');
  await role('heading', 'norm/23').waitFor();
});

scenario('the charts pass axe, and fit a phone', async () => {
  await page.evaluate(axe.source);
  for (const [width, more] of [
    [1440, ''],
    [390, ''],
    [390, '&full=test_acc'],
  ]) {
    await page.setViewportSize({ width, height: 900 });
    await open(`/projects/demo?group=param:rate&charts=beside${more}`);
    await role('list', 'test_acc').waitFor();
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }));
    assert.deepEqual(
      violations.map(({ id, nodes }) => `${id} ${nodes[0].html}`),
      [],
    );
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width);
  }
});
