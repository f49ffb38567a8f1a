// The queue: the timeline of all GPUs, and the waiting jobs in the order of their turn.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { withGpus } from '../support/gpus.js';
import { eventually } from '../support/lab.js';
import { startSuite } from '../support/suite.js';

const { lab, node, scenario, page, role, open, press, follow, see, texts } = await startSuite();
const prefix = withGpus(lab, 'rig', 4);
const submit = (user, name, gpus, hours) =>
  node.submit(name, 'echo "$CUDA_VISIBLE_DEVICES"; sleep 3600', { user, gpus, timeout_s: hours * 3600 });
const box = (selector) => page.locator(selector).first().boundingBox();
const near = (found, expected) => assert.ok(Math.abs(found - expected) < 4, `${found} is not ${expected}`);

scenario('a cluster without GPUs has a queue, but no timeline', async () => {
  const id = await node.submit('giant', 'true', { memory_bytes: 2 ** 42 });
  await follow('Queue');
  await see('No node has a GPU.');
  await see('Fits on no node');
  await node.run('stop', id);
  await see('No job is waiting.');
});

async function drawsHoldersAndTurns() {
  await lab.start('rig', { prefix });
  const train = await submit('eve', 'train', 1, 4);
  const gpu = await eventually(async () => Number((await node.run('logs', train)).match(/^(\d)$/m)[1]));
  await submit('bob', 'whole-node', 4, 1);
  await open('/queue');
  await see('4 GPUs: 1 held, 3 reserved, 0 free.');
  await submit('ada', 'small', 1, 0);
  await texts('[aria-label=Waiting] tbody a', ['whole-node', 'small']);
  await see(/within [34] h \d\d min/);
  await see("3 GPUs are reserved for bob's job whole-node");

  const track = await box('.gpu-track');
  const hoursAt = (hours, span) => track.x + track.width * (0.12 + (0.88 * hours) / span);
  const [held, large, small] = await Promise.all(
    ['.held', '.planned:not(.mine)', '.planned.mine'].map((kind) => box(`.gpu-track ${kind}`)),
  );
  near(held.y, track.y + (gpu * track.height) / 4);
  near(large.height, track.height);
  near(large.x, held.x + held.width);
  near(small.x, large.x + large.width);
  assert.ok(hoursAt(3.8, 6) < large.x && large.x < hoursAt(4.1, 6), 'the large job starts in four hours');

  await press('1 h');
  await texts('.gpu-track .planned', []);
  await page.goBack();
  await page.locator('.gpu-track .held').click();
  await role('heading', 'train').waitFor();
  await open('/');
  await see('3 reserved');
}

const name = 'the timeline shows who holds each GPU, for whom the others are reserved, and who follows';
if (prefix) scenario(name, drawsHoldersAndTurns);
else test(name, { skip: 'it needs a C compiler and user namespaces' });
