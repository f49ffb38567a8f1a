// Takes the picture of the README. Its runs are real: three nodes run the sweep of the demo.

import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { launch, logIn, newPage, visit } from '../tests/support/browser.js';
import { Lab, ROOT } from '../tests/support/lab.js';

const lab = new Lab();
const options = { flags: ['--cpus', '1', '--gpus', '0'], env: { FNODE_USER: 'demo' } };
const node = await lab.start('alpha', options);
for (const name of ['beta', 'gamma']) await lab.start(name, options);
process.chdir(join(ROOT, 'scripts/demos/demo-project'));
await node.run('sweep', 'start', 'sweep.yaml', '--wait');
const { id } = await node.call('GET', '/names/iris');

const browser = await launch();
const { page } = await newPage(browser, { viewport: { width: 1440, height: 565 } });
await logIn(page, await node.link());
await visit(page, `/sweep/${id}`);
await page.getByRole('region', { name: 'History' }).locator('circle').first().waitFor();
await page.locator('.skeleton').first().waitFor({ state: 'detached' });
const output = join(ROOT, 'docs/images/real-sweep.png');
execFileSync('pngquant', ['-f', '--nofs', '-o', output, '128', '-'], { input: await page.screenshot() });
await browser.close();
