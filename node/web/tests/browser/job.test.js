// The screen of one job: its life, log, curves, files, code, stages and buttons.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { splitWords } from '../../src/screens/job/command.js';
import { logCurve, ROOT } from '../support/lab.js';
import { becomes, startSuite } from '../support/suite.js';

const suite = await startSuite();
const { lab, node, scenario, page, role, field, open, press, follow, see, texts, keys, confirm, download } = suite;

const project = lab.checkout(join(ROOT, 'node/web/tools/example'), 'DROPOUT = 0.1', 'DROPOUT = 0.25');
const runInProject = async (...words) => (await node.json('submit', '--cpus', '0.1', project, ...words)).id;
const show = async (id, query = '') => open(`/job/${await node.ended(id)}${query}`);
const more = (action) => press('More actions').then(() => press(action));
const waitFor = (gate) => `until [ -e ${lab.directory}/${gate} ]; do sleep 0.1; done`;
const release = (gate) => writeFileSync(join(lab.directory, gate), '');

scenario('a job is followed from its submission to its result', async () => {
  const start = String.raw`seq 100; printf '\033[31malarm\033[0m\nbar 1\rbar 2'`;
  const script = [
    start,
    waitFor('a'),
    String.raw`printf '\rbar 3\n'`,
    logCurve('loss', 5, '1 / (s + 1)'),
    waitFor('b'),
    'echo done',
  ];
  await node.submit('live', script.join(';'));
  await follow('live');
  await texts('.badge', ['Running']);
  await texts('.ansi-red', ['alarm']);
  await texts('.log div:has-text("bar")', ['bar 2']);
  release('a');
  await texts('.log div:has-text("bar")', ['bar 3']);
  await role('img', 'loss, 1 curve').waitFor();
  await page.locator('.log').evaluate((box) => box.scrollTo(0, 0));
  await see('Jump to the end');
  release('b');
  await press('Jump to the end, 1 new line');
  await texts('.log div:last-child', ['done']);
  await texts('.badge', ['Completed']);
});

scenario('the search finds a line that is not loaded', async () => {
  await show(node.submit('long', 'seq 50000; echo "a (needle)"; seq 50001 99999'), '?tab=log');
  await see('99999');
  await follow('Show earlier lines');
  await see('99400');
  await field('Search the whole log').fill('(NEEDLE');
  await page.locator('.matches a').click();
  await texts('.target, .target + div', ['a (needle)', '50001']);
  await follow('Go to the start');
  await texts('.target', ['1']);
  await follow('Show later lines');
  await see('Show earlier lines');
  await field('Search the whole log').fill('777');
  await press('Search further');
  await texts('.matches a:last-child', ['99777']);
  await press('Wrap lines');
  await press('Jump to the end');
  await see('99999');
  assert.equal((await download(() => follow('Download the log'))).split('\n').length, 100_001);
});

scenario('a chart zooms down to single points, and its settings change the picture', async () => {
  await show(node.submit('curve', logCurve('loss', 20_000, 's')));
  await role('img', 'loss, 1 curve').waitFor();
  const plot = page.locator('.u-over');
  await plot.dragTo(plot, { sourcePosition: { x: 100, y: 50 }, targetPosition: { x: 200, y: 50 } });
  await see('Reset zoom');
  await plot.dblclick();
  await role('button', 'Reset zoom').waitFor({ state: 'detached' });
  await page.keyboard.down('Control');
  await page.mouse.wheel(0, -100);
  await page.keyboard.up('Control');
  await see('Reset zoom');
  await page.goto(page.url().replace(/zoom=.*/, 'zoom=7001,7005'));
  await plot.hover();
  await texts('.tooltip :is(b, .number)', ['Step 7003', '7003']);
  const picture = () => page.locator('canvas').evaluate((canvas) => canvas.toDataURL());
  const changes = ['Reset zoom', 'Log scale', 'Time'].map((name) => () => press(name));
  changes.push(
    () => field('Smoothing').fill('0.9'),
    () => page.emulateMedia({ colorScheme: 'dark' }),
  );
  for (const change of changes) {
    const before = await picture();
    await change();
    await becomes(async () => (await picture()) !== before, true);
  }
});

scenario('many metrics, and values that are not ordinary numbers, break no screen', async () => {
  const program = `
import foundations
foundations.log_param("constructor", [None, {"a": 1}])
for step in range(3):
    for layer in range(600):
        foundations.log_metric(f"norm/{layer}", layer, step=step)
    for name, value in {"loss": float("nan"), "a b?": "text", "error": -1e300 * step, "acc": 0}.items():
        foundations.log_metric(name, value, step=step)`;
  const id = await node.submit('<odd>', '', { project: 'odd', command: ['python3', '-c', program], params: '[1]' });
  await show(id, '?scale=log');
  await press('Show 44 more charts of 598');
  await press('Show 48 more charts of 554');
  await role('img', 'norm/93, 1 curve').waitFor();
  await becomes(() => page.locator('canvas').count(), 96);
  await field('Find a metric').fill('m/599');
  await role('img', 'norm/599, 1 curve').waitFor();
  await open(`/compare?jobs=${id}&metric=error`);
  await see('Scatter plot');
  await open('/projects/odd?group=param:constructor');
  await texts('.group-name', ['constructor [null,{"a":1}]']);
});

scenario('a job shows its parameters, artifacts, code, changes and machine', async () => {
  const params = { epochs: 3, lr: 0.001, mixup: 0, batch: 8 };
  await show(runInProject('--params', JSON.stringify(params), '--', 'python3', 'train.py'));
  await role('img', 'loss, 2 curves').waitFor();
  await press('Copy as JSON');
  await becomes(async () => JSON.parse(await suite.clipboard()), params);
  await follow('classes.csv');
  await role('cell', 'tit, great').waitFor();
  assert.match(await download(() => follow('Download')), /^class,clips/);
  await follow(/confusion.svg/);
  await becomes(() => page.locator('.preview img').evaluate((image) => image.naturalWidth), 420);
  await follow('uncommitted changes');
  await texts('.added', ['+DROPOUT = 0.25']);
  await follow(/steps.py/);
  await see('def recordings');
  await follow('Resources');
  await see('0.1 CPUs reserved');
  await follow('Details');
  await see('Kernel');
});

scenario('the files of a running job are shown while they grow, and stay after its end', async () => {
  const script = `echo epoch 1 > notes.txt; ${waitFor('epoch')}; echo epoch 2 >> notes.txt; ${waitFor('last')}`;
  const id = await node.submit('growing', `echo w > $FNODE_CHECKPOINT_DIR/weights; ${script}`);
  await open(`/job/${id}`);
  await follow('Files');
  await see('checkpoint/weights');
  await follow(/notes.txt/);
  await texts('.source div', ['epoch 1']);
  release('epoch');
  await texts('.source div', ['epoch 1', 'epoch 2']);
  assert.equal(await download(() => follow('Download')), 'epoch 1\nepoch 2\n');
  release('last');
  await becomes(() => role('link', 'Download').getAttribute('href'), `/api/fnode/v1/jobs/${id}/files/notes.txt`);
  await texts('.source div', ['epoch 1', 'epoch 2']);
});

scenario('HTML of a job runs without an origin, and audio can be played', async () => {
  const sound =
    'import wave; w = wave.open("b.wav", "w"); w.setparams((1, 1, 8000, 0, "NONE", "")); w.writeframes(bytes(8000))';
  const report = '<script>document.write("origin " + origin)</script>';
  const script = `echo '${report}' > a.html; python3 -c '${sound}'; cp b.wav c.bin`;
  await show(node.submit('files', script), '?tab=files');
  await page.frameLocator('iframe').getByText('origin null').waitFor();
  await follow(/b.wav/);
  await becomes(() => page.locator('audio').evaluate((audio) => audio.readyState > 0), true);
  await follow(/c.bin/);
  await see('There is no preview');
});

scenario('a failed job has a log for each attempt, and an array lists its jobs', async () => {
  const script = `mkdir ${lab.directory}/tried 2> /dev/null && echo first || echo second; exit 3`;
  await show(node.submit('twice', script, { retries: 1, array: '4' }));
  await follow('twice #4');
  await page.getByRole('alert').getByText('3').waitFor();
  await texts('.log div', ['second']);
  await follow('2 attempts');
  await page.locator('td a').first().click();
  await texts('.log div', ['first']);
});

scenario('a job is stopped, edited, run again, and submitted by its copied command', async () => {
  await open(`/job/${await node.submit('sleeper', 'sleep 3600', { env: { WORD: "it's" }, timeout_s: 900 })}`);
  await press('Stop');
  await press('Cancel');
  await keys('s');
  await confirm();
  await texts('.badge', ['Stopped']);
  await press('Edit and run');
  await field('Memory').fill('plenty');
  await press('Run');
  await see('is not a size');
  await field('Other options').fill('--retries 2 --no-outputs');
  await confirm({ Name: 'talker', Command: `sh -c 'echo "$WORD me"'`, Memory: '64MiB', Parameters: '{"depth": 3}' });
  await texts('.log div', ["it's me"]);
  const id = page.url().split('/').at(-1);
  await more('Copy the command');
  await see('Copied');
  const copy = await node.json(...splitWords(await suite.clipboard()).slice(1));
  const [one, other] = [await node.job(id), await node.job(copy.id)];
  for (const key of ['name', 'command', 'env', 'memory_bytes', 'cpu_milli', 'timeout_s', 'params_json', 'options'])
    assert.deepEqual(other[key], one[key]);
  assert.ok(one.retries === 2 && one.options.includes('--no-outputs'));
  await press('Run again');
  await page.waitForURL((url) => !url.hash.includes(id));
  await texts('.log div', ["it's me"]);
});

scenario(
  'a job is noted, tagged, kept, archived and deleted',
  async () => {
    const id = await node.submit('marked', 'true');
    const has = (key, value) => becomes(async () => (await node.job(id))[key], value);
    await show(id);
    await press('Edit the note');
    await confirm({ Note: 'worth a look' });
    await see('worth a look');
    await more('Archive');
    await has('archived', true);
    await press('Undo');
    await has('archived', false);
    await press('Add a tag');
    await confirm({ Key: 'best' });
    await press('Remove best');
    await has('tags', {});
    await more('Keep the files');
    await has('kept', true);
    await more('Copy the id');
    await becomes(suite.clipboard, id);
    await more('Delete');
    await confirm();
    await texts('h1', ['demo']);
    await open(`/job/${id}`);
    await see('This job does not exist');
  },
  { allow: /status of 404/ },
);

scenario(
  'the stage graph shows hits and misses, and the cache explains a miss',
  async () => {
    await node.ended(runInProject('--', 'python3', 'pipeline.py', '0.1'));
    await show(runInProject('--', 'python3', 'pipeline.py', '0.2'));
    await page.locator('.stage.hit', { hasText: 'features' }).waitFor();
    await follow(/fit miss/);
    await see('The cache has saved');
    await see(/The argument.*has changed/);
    await press('Keep');
    await texts('td .tag', ['kept']);
    await press('Remove');
    await confirm();
    await texts('td .tag', []);
  },
  { allow: /status of 404/ },
);

scenario('the TensorBoard button leads to the web server of a job', async () => {
  // A small server stands in for TensorBoard, whose installation would take most of the time of these tests.
  const server = `
import http.server, os, socketserver
os.chdir(os.environ["TMPDIR"])
open("index.html", "w").write("<link rel=icon href=data:,>a board")
handler = http.server.SimpleHTTPRequestHandler
handler.log_message = print
socketserver.ThreadingUnixStreamServer("http.sock", handler).serve_forever()`;
  const tool = await node.submit('TensorBoard', '', { command: ['python3', '-c', server] });
  await page.route('**/tensorboards', (route) => route.fulfill({ json: { id: tool } }));
  const id = await node.submit('shown', 'true');
  await show(id);
  const [request] = await Promise.all([page.waitForRequest('**/tensorboards'), more('TensorBoard')]);
  assert.deepEqual(request.postDataJSON(), { jobs: [id] });
  await see('a board');
  assert.match(page.url(), /\.localhost:/);
});
