// Every screen says whether it shows the last, the smallest or the largest value of a curve.

import { startSuite } from '../support/suite.js';

const { node, scenario, field, open, see, texts } = await startSuite();

const log = (lines) => lines.map((line) => `echo '${JSON.stringify(line)}' >> "$FNODE_TRACK"`).join('; ');
const curve = (name, values) => values.map((value, at) => ['m', name, value, 1000 * at, 1]);

scenario('the best value is in the table, a job, a comparison, a model and a sweep', async () => {
  const overfits = log([...curve('eval/loss', [5, 3.41, 6.28]), ...curve('train/loss', [5, 2, 1])]);
  const first = await node.submit('overfits', `${overfits}; ${log(curve('top', [1, 3, 2]))}; echo 1 > model`);
  const steady = log([['d', 'top', 'max'], ...curve('eval/loss', [5, 4.5, 4]), ...curve('top', [1, 9, 2])]);
  const second = await node.submit('steady', steady);
  await Promise.all([first, second].map((id) => node.ended(id)));

  await open('/jobs?column=metric:eval/loss&column=min:eval/loss&column=min_step:eval/loss&column=metric:top');
  await texts('th .cut', ['Name', 'last eval/loss', 'min eval/loss', 'step of min eval/loss', 'top']);
  await see(/max\s+9/);

  await open(`/job/${first}`);
  await see(/min\s+3.410*\s+at 1,000/);

  await open(`/compare?jobs=${first},${second}&metric=eval/loss`);
  await see('steady has the best eval/loss');
  await field('Value of the curve').selectOption('min');
  await see('overfits has the best eval/loss: 3.41');

  await node.run('model', 'add', 'demo/net', 'model', '--from-job', first);
  await open('/models/demo/net');
  await see(/min\s+3.410*\s+at 1,000/);

  const { id } = await node.call('POST', '/sweeps', {
    job: { project: 'demo', user: 'ada', command: ['sh', '-c', overfits, '${x}'], cpu_milli: 10 },
    definition: { metric: 'min:eval/loss', method: 'grid', parameters: { x: [1, 2] } },
  });
  await open(`/sweep/${id}`);
  await see('min eval/loss at step 1,000');
});
