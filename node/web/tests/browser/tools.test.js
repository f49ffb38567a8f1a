// Tools on the page for the lab: TensorBoard and JupyterLab, each in an origin of its own, and who gets into them.
// scripts/test-tools installs both. Browsers resolve the names below `localhost` themselves.

import assert from 'node:assert/strict';
import fs from 'node:fs';
import { join, resolve } from 'node:path';
import { after, test } from 'node:test';
import { launch, logIn, newPage } from '../support/browser.js';
import { Lab, logCurve, ROOT } from '../support/lab.js';
import { submitFiles } from '../support/painter.js';
import { controls } from '../support/suite.js';

const TARGET = resolve(ROOT, process.env.CARGO_TARGET_DIR ?? 'target');
const JUPYTER = join(process.env.FNODE_TEST_JUPYTERLAB ?? join(TARGET, 'jupyterlab'), 'bin');
const SCIENCE = join(TARGET, 'science/bin');
const lacks = (...path) => !fs.existsSync(join(...path)) && `${path.at(-1)} is not installed`;

/** Shows the cookies that reach it. */
const ECHO = `
import http.server, os, socketserver
class Echo(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        text = "<link rel=icon href=data:,>cookies: {}".format(self.headers["Cookie"])
        self.wfile.write(b"HTTP/1.0 200 OK\\r\\nContent-Type: text/html\\r\\n\\r\\n" + text.encode())
os.chdir(os.environ["TMPDIR"])
socketserver.ThreadingUnixStreamServer("http.sock", Echo).serve_forever()`;

const lab = new Lab();
const env = { PATH: `${JUPYTER}:${process.env.PATH}`, HOME: lab.directory };
const start = (name, names) =>
  lab.start(name, { env, config: `page = "127.0.0.1:0"\npage_names = ${JSON.stringify(names)}` });
const [named, browser] = await Promise.all([start('named', ['lab.localhost', '*.tools.localhost']), launch()]);
const plain = await start('plain', ['plain.localhost']);
after(() => browser.close());

async function invite(node, user) {
  const guest = controls((await newPage(browser)).page);
  await logIn(guest.page, await node.link({ user, invite: 'submit' }));
  return { ...guest, home: new URL(guest.page.url()) };
}

for (const node of [named, plain]) {
  test(`each tool of the node "${node.name}" has its own origin, and only its user gets in`, async () => {
    const [kim, lee] = [await invite(node, 'kim'), await invite(node, 'lee')];
    const urls = [];
    for (const name of ['one', 'two']) {
      const id = await node.submit(name, '', { user: 'kim', command: ['python3', '-c', ECHO] });
      await kim.page.goto(`${kim.home.origin}/#/tool/${id}`);
      await kim.see('cookies: None');
      urls.push(new URL(kim.page.url()));
    }
    const all = [kim.home, ...urls];
    const distinct = (part) => new Set(all.map((url) => url[part])).size;
    assert.deepEqual([distinct('hostname'), distinct('port')], node === named ? [3, 1] : [1, 3]);

    // The browser of its user is in the second tool, which reaches neither the first one nor the API.
    for (const url of [urls[0].href, `${kim.home.origin}/api/fnode/v1/jobs`]) {
      const ask = () =>
        kim.page.evaluate((url) => fetch(url, { mode: 'no-cors', credentials: 'include' }).catch(String), url);
      const session = await kim.page.context().newCDPSession(kim.page);
      await session.send('Network.enable');
      const status = new Promise((done) =>
        session.on('Network.responseReceivedExtraInfo', (it) => done(it.statusCode)),
      );
      await ask();
      assert.ok([401, 403].includes(await status), url);
    }
    await kim.page.goto(`${urls[0].origin}/api/fnode/v1/jobs`);
    await kim.see('cookies: None');

    await lee.page.goto(urls[0].href);
    await lee.see('this browser is not logged in');
    await lee.follow('Continue in the web UI');
    await lee.see('belongs to kim');
    await node.run('page', '--end', 'kim');
    assert.equal((await kim.page.reload()).status(), 401);
    await Promise.all([kim.page.close(), lee.page.close()]);
  });
}

test(
  'TensorBoard shows a job, and a colleague is offered another one',
  { skip: lacks(SCIENCE, 'tensorboard') },
  async () => {
    const shown = await named.ended(named.submit('trained', logCurve('my_loss', 5, '1 / (s + 1)')));
    // The button submits the same script, and installs TensorBoard from the internet.
    const script = 'serve_tensorboard.py';
    const files = { [script]: fs.readFileSync(join(ROOT, 'node/crates/server/src/page', script)) };
    const first = await submitFiles(lab, 'TensorBoard', files, '--', join(SCIENCE, 'python'), script, shown);
    const [owner, lee] = [await invite(plain, (await named.job(first)).user), await invite(named, 'lee')];
    await owner.open(`/tool/${first}`);
    await owner.see('my_loss');
    assert.match(owner.page.url(), /^https:/);
    await lee.open(`/tool/${first}`);
    await lee.role('button', 'Start your own').waitFor();
    await lee.follow('Compare the jobs');
    await lee.see('Compare 1 job');
    await Promise.all([owner.page.close(), lee.page.close()]);
  },
);

test('JupyterLab runs a cell, with a name and with a port', { skip: lacks(JUPYTER, 'jupyter-lab') }, async () => {
  await named.call('POST', '/workspaces', {
    name: 'desk',
    user: 'kim',
    job: { project: 'demo', command: [], cpu_milli: 100 },
  });
  for (const node of [named, plain]) {
    const kim = await invite(node, 'kim');
    await kim.open('/workspaces');
    const [tab] = await Promise.all([kim.page.context().waitForEvent('page'), kim.follow('Open')]);
    const jupyter = tab.frameLocator('iframe[title=JupyterLab]');
    if (node === named) await jupyter.locator('.jp-LauncherCard[data-category=Notebook]').click();
    else
      await tab
        .waitForURL(/#|\/$/)
        .then(() => jupyter.locator('.jp-DirListing-item', { hasText: 'Untitled.ipynb' }).dblclick());
    await jupyter.getByText('Python 3 | Idle').waitFor();
    await jupyter.locator('.jp-Notebook .jp-Cell .cm-content').last().click();
    await tab.keyboard.insertText(`print("${node.name}", 6 * 7)`);
    await tab.keyboard.press('Shift+Enter');
    await jupyter.locator('.jp-OutputArea-output', { hasText: `${node.name} 42` }).waitFor();
    const { protocol, origin, port } = new URL(tab.url());
    assert.deepEqual([protocol, origin === kim.home.origin, port === kim.home.port], ['https:', false, node === named]);
    await kim.page.context().close();
  }
});

test('the link of one node opens on another one, and as an invitation', async () => {
  const link = 'https://lab.localhost:4682/#/jobs?q=a+%22b%22&filter=state+%3D+failed';
  for (const words of [['--print'], ['--invite', 'kim']]) {
    const { page, field, see } = controls((await newPage(browser)).page);
    await logIn(page, (await plain.run('page', link, ...words)).trim());
    await see('state = failed');
    assert.equal(await field('Filter jobs').inputValue(), 'a "b"');
    await page.close();
  }
  await assert.rejects(plain.run('page', 'https://lab.localhost:4682/sweeps'), /copy the whole link/);
});
