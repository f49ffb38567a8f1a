// Takes pictures of the screens of pipelines, schedules, workspaces and people, and of the home of a project.

import assert from 'node:assert/strict';
import { launch, logIn, newPage } from '../tests/support/browser.js';
import { eventually, Lab } from '../tests/support/lab.js';
import { addRecordings } from '../tests/support/serving.js';
import { setUpCamera } from './camera.js';

const GIB = 2 ** 30;
/** Name, what it needs, its script, and further settings. */
const STEPS = [
  ['download', [], 'true'],
  ['labels', [], 'true'],
  ['features', ['download', 'labels'], 'true'],
  ['train-effnet', ['features'], 'true'],
  ['train-ast', ['features'], 'sleep 3600'],
  ['evaluate', ['train-effnet', 'train-ast', 'labels'], 'true'],
  ['publish', ['evaluate'], 'true', { condition: 'evaluate.val_map >= 0.8' }],
];

const [lab, browser] = [new Lab(), await launch()];
const node = await lab.start('osprey');
const { page, messages } = await newPage(browser);
const press = (name) => page.getByRole('button', { name, exact: true }).click();
const job = (script, more) => ({
  project: 'bird-calls',
  user: 'ada',
  cpu_milli: 50,
  command: ['sh', '-c', script],
  ...more,
});
const until = (url, check) => eventually(async () => assert.ok(check(await node.call('GET', url))));
const shoot = await setUpCamera(page, /v1\/(pipelines|schedule|workspaces|users|tokens|audit|projects)/, enlarge);

/** Gives the rows of a history the dates of the last nights. */
function nightly(history) {
  const night = (ago) => {
    const date = new Date(Date.now() - ago * 86_400_000);
    return `${date.toUTCString().slice(0, 3)} ${date.toISOString().slice(0, 10)} 02:00:00 CET`;
  };
  return history.map((row, ago) => ({
    ...row,
    tick: { ...row.tick, local: night(ago) },
    reason: row.reason.replace(/\w+ [\d-]+ [\d:]+ CES?T/, night(ago + 1)),
  }));
}

/** Jobs seem to take minutes, and to have 20 times their CPUs. */
function enlarge(key, value) {
  if (!value) return value;
  if (key === 'history') return nightly(value);
  if (key === 'submitted_unix_ms') return value - 5.4e6;
  if (key === 'started_unix_ms') return value - 1e5 - (value % 97) * 2e4;
  return key === 'cpu_milli' ? value * 20 : value;
}

async function runPipeline(name, steps, check) {
  const definition = {
    file: 'pipeline.yaml',
    params: { data: 'recordings@v1', epochs: '60' },
    steps: steps.map(([name, needs, script, more]) => ({ name, needs, job: job(script), ...more })),
  };
  const { id } = await node.call('POST', '/pipelines', { name, project: 'bird-calls', user: 'ada', definition });
  await until(`/pipelines/${id}`, check);
  return id;
}

async function addPeople() {
  const users = {
    ada: { description: 'Ada Okafor', is_admin: true },
    lin: { description: 'Lin Zhao', weight: 2, quota: { cpu_milli: 400, gpus: 4, stored_bytes: 500 * GIB } },
    sam: { description: 'Sam Rivera, student', quota: { cpu_milli: 100, gpus: 1, queued: 100 } },
    kim: { description: 'Guest until March', is_disabled: true },
  };
  for (const [name, settings] of Object.entries(users)) await node.call('POST', '/users', { name, settings });
  for (const [user, level] of Object.entries({ ada: 'admin', lin: 'write', sam: 'read' }))
    await node.call('PUT', `/projects/bird-calls/members/${user}`, { level });
  await node.call('PUT', '/projects/bird-calls/quota', { cpu_milli: 600, stored_bytes: 200 * GIB });
  await node.call('POST', '/tokens', { name: 'nightly build', user: 'lin', project: 'bird-calls' });
  const { token } = await node.call('POST', '/tokens', { name: 'laptop', user: 'sam' });
  await node.submit('lr-search', 'sleep 3600', { project: 'river-flow', user: 'sam', cpu_milli: 50, array: '1-12' });
  await node.submit('unet', 'sleep 3600', { project: 'cell-segment', user: 'lin', cpu_milli: 150 });
  const headers = { authorization: `Bearer ${token}`, 'content-type': 'application/json' };
  await fetch(`${node.url}/api/fnode/v1/schedules/retrain/run`, { method: 'POST', headers });
}

await logIn(page, await node.link({ user: 'ada' }));
for (const name of ['pipelines', 'schedules', 'workspaces', 'audit']) await shoot(`empty-${name}`, `/${name}`);

await lab.start('swift');
await addRecordings(lab, node, 12);
await runPipeline('features', STEPS.slice(0, 3), ({ state }) => state === 'completed');
const broken = STEPS.with(4, ['train-ast', ['features'], 'echo out of memory; exit 1']);
const failed = await runPipeline('train-and-publish', broken, ({ state }) => state === 'failed');
const running = await runPipeline('train-and-publish', STEPS, ({ counts }) => counts.completed === 4 && counts.running);

// The first run is still there at the second tick.
const slow = `${lab.directory}/was-slow`;
const schedule = (name, pattern, more) =>
  node.call('POST', '/schedules', {
    name,
    settings: { pattern, timezone: 'Europe/Berlin', job: job('true'), ...more },
  });
await schedule('retrain', '*/2 * * * * *', {
  overlap: 'skip',
  job: job(`test -e ${slow} || { touch ${slow}; sleep 2.5; }`),
});
await schedule('check-drift', '*/15 8-18 * * MON-FRI');
await schedule('weekly-report', '0 9 * * MON', { paused: true });
await until('/schedules/retrain', ({ history }) => history.length >= 7);
const command = ['python3', 'train.py', '--epochs', '60'];
await node.call('PATCH', '/schedules/retrain', { pattern: '0 2 * * *', job: job('', { command }) });

const start = (name, user, more) =>
  node.call('POST', '/workspaces', { name, user, job: { project: 'bird-calls', cpu_milli: 100 }, ...more });
const tool = 'python3 -m http.server $PORT';
await start('explore', 'ada', { tools: { jupyter: tool, code: tool } });
await start('old-plots', 'ada');
await start('labelling', 'lin');
for (const name of ['explore', 'old-plots']) await until(`/workspaces/${name}`, ({ state }) => state === 'running');
await node.call('POST', '/workspaces/old-plots/stop');
await node.call('POST', '/workspaces/explore/saves');
await until('/workspaces/explore', ({ saves }) => saves.length);
await addPeople();

await shoot('pipelines', '/pipelines');
await shoot('pipeline', `/pipelines/${running}`);
await shoot('failed-pipeline', `/pipelines/${failed}`);
await shoot('schedules', '/schedules');
await shoot('schedule', '/schedules/retrain');
await shoot('edit-schedule', '/schedules/retrain', () => press('Edit'));
await shoot('workspaces', '/workspaces');
await shoot('new-workspace', '/workspaces', () => press('Start a workspace'));
await shoot('workspace', '/workspaces/explore');
await shoot('stopped-workspace', '/workspaces/old-plots');
await shoot('people', '/people');
await shoot('tokens', '/people?tab=tokens');
await shoot('new-token', '/people?tab=tokens', () => press('Create a token'));
await shoot('audit', '/audit');
await shoot('project', '/projects/bird-calls');
await shoot('members', '/projects/bird-calls?tab=members');
for (const message of messages) console.error(message);
await browser.close();
