// JupyterLab in a workspace, through a node that does not run it. scripts/test-tools jupyterlab installs it.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import fs from 'node:fs';
import { join, resolve } from 'node:path';
import { after, test } from 'node:test';
import { launch, newPage } from '../support/browser.js';
import { eventually, Lab, ROOT } from '../support/lab.js';

const TARGET = resolve(ROOT, process.env.CARGO_TARGET_DIR ?? 'target');
const BIN = join(process.env.FNODE_TEST_JUPYTERLAB ?? join(TARGET, 'jupyterlab'), 'bin');
const skip = !fs.existsSync(join(BIN, 'jupyter-lab')) && 'JupyterLab is not installed';

const MAKE_WHEEL = `
import zipfile
with zipfile.ZipFile("byhand-1.0-py3-none-any.whl", "w") as wheel:
    wheel.writestr("byhand.py", "ANSWER = 6 * 7\\ndef main(): print('script', ANSWER)")
    wheel.writestr("byhand-1.0.dist-info/METADATA", "Metadata-Version: 2.1\\nName: byhand\\nVersion: 1.0\\n")
    wheel.writestr("byhand-1.0.dist-info/WHEEL", "Wheel-Version: 1.0\\nRoot-Is-Purelib: true\\nTag: py3-none-any\\n")
    wheel.writestr("byhand-1.0.dist-info/entry_points.txt", "[console_scripts]\\nbyhand = byhand:main\\n")
    wheel.writestr("byhand-1.0.dist-info/RECORD", "")
`;
const NOTEBOOK = {
  nbformat: 4,
  nbformat_minor: 4,
  metadata: { kernelspec: { name: 'python3', display_name: 'Python 3' } },
  cells: [],
};

test('a cell, a move to another node, and a package that was installed by hand', { skip }, async () => {
  const lab = new Lab();
  const env = { PATH: `${BIN}:${process.env.PATH}`, HOME: lab.directory, FNODE_CONTAINERS: 'off' };
  const [alpha, browser] = await Promise.all([lab.start('alpha', { env }), launch()]);
  after(() => browser.close());
  for (const name of ['beta', 'gamma']) await lab.start(name, { env });
  const project = join(lab.directory, 'demo');
  fs.mkdirSync(project);
  fs.writeFileSync(join(project, 'notes.ipynb'), JSON.stringify(NOTEBOOK));
  execFileSync(join(BIN, 'python'), ['-c', MAKE_WHEEL], { cwd: project });
  const workspace = (verb, ...words) => alpha.json('workspace', verb, 'notes', ...words);
  const shown = () => alpha.call('GET', '/workspaces/notes');

  const { page } = await newPage(browser);
  const jupyter = page.frameLocator('iframe[title=JupyterLab]');
  const idleKernel = () => jupyter.getByText('Python 3 | Idle').waitFor();
  async function run(code, expected) {
    await jupyter.locator('.jp-Notebook .jp-Cell .cm-content').last().click();
    await page.keyboard.insertText(code);
    await page.keyboard.press('Shift+Enter');
    await jupyter.locator('.jp-OutputArea-output', { hasText: expected }).waitFor();
  }

  await page.goto((await workspace('start', project, '--node', 'beta')).url);
  await jupyter.locator('.jp-DirListing-item', { hasText: 'notes.ipynb' }).dblclick();
  await idleKernel();
  await run('import foundations, os; print("on", os.environ["FNODE_NODE"])', 'on beta');
  await run('%pip install --no-index --no-compile byhand-1.0-py3-none-any.whl', 'Successfully installed byhand');
  const saved = page.waitForResponse((it) => it.request().method() === 'PUT' && it.url().includes('/contents/'));
  await page.keyboard.press('Control+s');
  await saved;

  assert.equal((await workspace('move', '--node', 'gamma')).node.name, 'gamma');
  await page.goto(`${new URL(page.url()).origin}/jupyter/lab/tree/notes.ipynb`);
  await jupyter.locator('.jp-OutputArea-output', { hasText: 'on beta' }).waitFor();
  await idleKernel();
  await run('import byhand, os; print(byhand.ANSWER, os.environ["FNODE_NODE"])', '42 gamma');
  await run('!byhand', 'script 42');

  // A cell that only waits uses no CPU. It keeps the workspace for longer than the idle time.
  await run('import time; print("waits", flush=True); time.sleep(3600)', 'waits');
  await workspace('start', '--idle', '2s');
  await page.waitForTimeout(3000);
  assert.deepEqual([(await shown()).state, (await shown()).stops_unix_ms], ['running', null]);

  // The open tab alone does not keep it.
  await workspace('start', '--idle', '10s');
  await jupyter.getByRole('button', { name: 'Interrupt the kernel' }).click();
  await page.getByRole('alert').getByText('This workspace is idle and stops in').waitFor();
  if (process.env.FNODE_TEST_SCREENSHOT) await page.screenshot({ path: process.env.FNODE_TEST_SCREENSHOT });
  await eventually(async () => assert.equal((await shown()).state, 'stopped'));
  await page.getByRole('alert').getByText('it was idle for 10 s').waitFor();
});
