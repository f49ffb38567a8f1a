// Rules for the source files of the page.

import { deepEqual, doesNotMatch } from 'node:assert/strict';
import { readdirSync, readFileSync } from 'node:fs';
import { test } from 'node:test';

const COLUMNS_MAX = 120;

const files = ['src', 'tests', 'tools']
  .flatMap((folder) => readdirSync(folder, { recursive: true }).map((name) => `${folder}/${name}`))
  .filter((path) => /\.(js|css)$/.test(path) && !path.includes('vendor/'));

test('each file has a header, and is not too wide', () => {
  const problems = files.flatMap((path) => {
    const lines = readFileSync(path, 'utf8').split('\n');
    const wide = lines.map((line, at) => line.length > COLUMNS_MAX && `${path}:${at + 1} is too wide`);
    return [!/^\/[/*] /.test(lines[0]) && `${path} has no header`, ...wide];
  });
  deepEqual(problems.filter(Boolean), []);
});

test('the lock file names no registry', () => {
  doesNotMatch(readFileSync('package-lock.json', 'utf8'), /"resolved"/);
});

test('each picture of the page in the documentation says that its data is made up', () => {
  const pages = readdirSync('../../docs', { recursive: true }).filter((name) => name.endsWith('.md'));
  for (const path of ['../../README.md', ...pages.map((name) => `../../docs/${name}`)])
    doesNotMatch(readFileSync(path, 'utf8'), /images\/page-[\w-]+\.png\)(?!\s+\*[^\n]*made up)/, path);
});
