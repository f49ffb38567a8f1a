// A dataset, and models that jobs have made from it. The tests and the screenshots of these screens use them.

import fs from 'node:fs';
import { join } from 'node:path';
import { eventually, ROOT } from './lab.js';

const PACKAGE = join(ROOT, 'node/web/tools/example-service');

/** Adds a version of the dataset `recordings` with this number of clips. */
export function addRecordings(lab, node, clips, ...flags) {
  const directory = join(lab.directory, 'recordings');
  for (const part of ['train', 'test']) fs.mkdirSync(join(directory, part), { recursive: true });
  const paths = Array.from({ length: clips }, (_, at) => `${at % 4 ? 'train' : 'test'}/dawn-${1000 + at}.wav`);
  paths.forEach((path, at) => fs.writeFileSync(join(directory, path), path.repeat(200 + 7 * at)));
  fs.writeFileSync(join(directory, 'labels.csv'), `path,species\n${paths.map((path) => `${path},wren\n`).join('')}`);
  return node.run('dataset', 'add', 'recordings', directory, '--project', 'bird-calls', ...flags);
}

/** Runs a job that reads the dataset, and adds its directory as a version of the model `bird-calls`. */
export async function train(node, name, quality, more = {}) {
  const flags = ['--project', 'bird-calls', '--name', name, '--cpus', '0.1', '--dataset', 'recordings'];
  const { id } = await node.json('submit', ...flags, PACKAGE, '--', 'python3', 'train.py', quality);
  await node.ended(id);
  await eventually(() => node.call('POST', '/models/bird-calls/versions', { job: id, project: 'bird-calls', ...more }));
  return id;
}
