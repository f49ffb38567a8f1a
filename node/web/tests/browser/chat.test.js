// The chat box, with a small server that speaks OpenAI's protocol and repeats what it was told.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import fs from 'node:fs';
import { join } from 'node:path';
import axe from 'axe-core';
import { becomes, startSuite } from '../support/suite.js';

const { lab, node, scenario, page, role, field, open, press, see, texts, clipboard } = await startSuite({
  env: { FNODE_GATEWAY: '127.0.0.1:0' },
});

const SERVER = `
import http.server, json, os, sys
class Chat(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        said = [message["content"] for message in request["messages"]]
        text, last = " | ".join(said)[:request.get("max_tokens")], said[-1]
        self.send_response(400 if last == "refuse" else 200)
        self.send_header("content-type", "text/event-stream" if request.get("stream") else "application/json")
        self.end_headers()
        if last == "refuse":
            return self.wfile.write(b'{"error": {"message": "the prompt is too long"}}')
        if not request.get("stream") or last == "at once":
            return self.wfile.write(json.dumps({"choices": [{"message": {"content": text}}]}).encode())
        for letter in text:
            self.send(delta={"content": letter})
        if last == "wait":
            self.rfile.read(1)
            open(sys.argv[1], "w").close()
        elif last != "break":
            self.send(finish_reason="length" if "max_tokens" in request else "stop")
    def send(self, **choice):
        self.wfile.write(b"data: %s\\r\\n\\r\\n" % json.dumps({"choices": [choice]}, ensure_ascii=False).encode())
http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Chat).serve_forever()
`;
const [directory, left] = ['server', 'left'].map((name) => join(lab.directory, name));
fs.mkdirSync(directory);
fs.writeFileSync(join(directory, 'chat.py'), SERVER);
await node.run('service', 'start', 'parrot', directory, '--openai=chat', '--', 'python3', 'chat.py', left);

const chat = role('region', 'Chat');
const inChat = (name) => chat.getByRole('button', { name, exact: true }).click();
async function say(text) {
  await field('Message').fill(text);
  await inChat('Send');
}

scenario('a chat has its history, shows markup as text, and gives a call that works', async () => {
  await open('/services/parrot');
  const text = `<img src=x> **it's** "ä😀" $HOME`;
  await say(text);
  await say('at once');
  const answers = [text, `${text} | ${text} | at once`];
  await texts('.answer', answers);
  await page.evaluate(axe.source);
  assert.deepEqual(await page.evaluate(async () => (await window.axe.run('[aria-label=Chat]')).violations), []);
  await inChat('curl');
  await inChat('Copy');
  await see('Copied');
  const output = execFileSync('sh', ['-c', await clipboard()], { stdio: 'pipe', env: { PATH: process.env.PATH } });
  assert.equal(JSON.parse(output).choices[0].message.content, answers[1]);
  await inChat('Python');
  execFileSync('python3', [
    '-c',
    'import ast, sys; ast.parse(sys.argv[1])',
    await chat.locator('.command code').textContent(),
  ]);
});

scenario('an answer streams and can be stopped, and every early end is named', async () => {
  await open('/services/parrot');
  await say('wait');
  await texts('.answer', ['wait']);
  await press('Stop the answer');
  await becomes(() => fs.existsSync(left), true);
  await say('break');
  await see('The answer broke off');
  await press('New chat');
  await say('refuse');
  await see('Status 400: the prompt is too long');
  await becomes(() => field('Message').inputValue(), 'refuse');
  await chat.getByText('Options').click();
  await role('textbox', 'System prompt').fill('Be brief');
  await field('Maximum tokens').fill('13');
  await field('Message').fill('Hello');
  await field('Message').press('Enter');
  await texts('.answer', ['Be brief | He']);
  await see('maximum number of tokens');
});
