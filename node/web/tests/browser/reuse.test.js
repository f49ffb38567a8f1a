// A reused job names its origin, and the usage has the hours that were saved.

import { startSuite } from '../support/suite.js';

const { node, scenario, open, see } = await startSuite();

scenario('a reused job names its origin and shows its log', async () => {
  const ids = [];
  for (const name of ['origin', 'again']) {
    const job = { name, project: 'demo', user: 'ada', command: ['expr', '111', '*', '111'], cache: true };
    ids.push((await node.call('POST', '/jobs', job)).id);
    await node.ended(ids.at(-1));
  }
  await open(`/job/${ids[1]}`);
  await see(/Reused from job\s+origin/);
  await open(`/job/${ids[1]}?tab=log`);
  await see('12321');
  await open('/people?tab=usage');
  await see('CPU hours saved');
});
