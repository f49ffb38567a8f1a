// The rules behind the images of jobs, the tree of files and the difference of code.

import { deepEqual, equal } from 'node:assert/strict';
import { test } from 'node:test';
import '../support/group-by.js';
import { changedFiles, changedLines, folded } from '../../src/screens/changes/model.js';
import { allSeries, spread } from '../../src/screens/job/image-series.js';
import { entriesOf } from '../../src/screens/job/tree.js';

/** Each argument has the names of one job. */
const series = (...jobs) =>
  allSeries(jobs.flatMap((names, job) => names.map((name) => ({ name, job })))).map(
    ({ name, word, images }) => `${name}: ${word} ${images.map(({ step }) => step)}`,
  );

test('a series keeps the numbers that tell the images of one step apart', () => {
  deepEqual(series(['ep1_img0_loss0.9.png', 'ep1_img1_loss0.9.png', 'ep10_img0_loss0.2.png', 'roc.png', 'a.txt']), [
    'ep*_img0_loss0.*.png: ep 1,10',
    'ep*_img1_loss0.*.png: ep 1',
    'roc.png:  0',
  ]);
});

test('folders with numbers are different series, also at different steps', () => {
  deepEqual(series(['media/layer1/step_5.png', 'media/layer2/step_6.png', 'media/layer2/step_6_1.png']), [
    'media/layer1/step_*.png: step 5',
    'media/layer2/step_*.png: step 6',
    'media/layer2/step_*_1.png: step 6',
  ]);
});

test('the series of jobs meet, although their dates, steps and ids differ', () => {
  deepEqual(series(['2026-01-02/plot.png'], ['2026-01-30/plot.png']), ['2026-01-*/plot.png:  0,0']);
  deepEqual(series(['step_007.png'], ['step_010.png']), ['step_*.png: step 7,10']);
  const logged = (key, step) => `images/${key}%step%${step}%timestamp%17${step}%a${step}-b.png`;
  deepEqual(series([logged('val#layer1', 5), logged('val#layer2', 6)], [logged('val#layer1', 9)]), [
    'val/layer1: step 5,9',
    'val/layer2: step 6',
  ]);
  deepEqual(series([`x_3_${'a1'.repeat(10)}.png`, `x_12_${'2b'.repeat(10)}.png`]), ['x_*.png: x 3,12']);
});

test('a strip has the first and the last step', () => {
  deepEqual(
    [spread([...Array(101).keys()], 6), spread([4, 5], 6)],
    [
      [0, 20, 40, 60, 80, 100],
      [4, 5],
    ],
  );
});

test('folders come first, in the order of their numbers, and a lone folder is joined with its parent', () => {
  const files = ['a.txt', 'run10/x', 'run2/deep/er/x', 'run2/deep/er/y/z'].map((name) => ({ name, size: 2 }));
  const names = (entries) => entries.map(({ name, size }) => [name, size].join(' ').trim());
  const [run2] = entriesOf(files);
  deepEqual(names(entriesOf(files)), ['run2/deep/er 4', 'run10 2', 'a.txt']);
  deepEqual(names(entriesOf(run2.files, run2.path)), ['y 2', 'x']);
});

test('files are added, removed, renamed or changed', () => {
  const file = (path, content, more) => ({ path, content, size_bytes: content.length, ...more });
  const link = (target) => ({ path: 'link', target });
  const changes = changedFiles(
    [file('same', 's'), file('a', '1'), file('b', '1'), file('c', '2'), file('run', 'r'), link('x'), { path: 'empty' }],
    [
      file('same', 's'),
      file('d', '1'),
      file('c', '3'),
      file('e', '4'),
      file('run', 'r', { executable: true }),
      link('y'),
    ],
  );
  equal(
    changes.map(({ name, kind }) => `${name} ${kind}`).join(', '),
    'b removed, c changed, d renamed, e added, link changed, run now executable',
  );
});

test('the lines of a difference give both texts back', () => {
  let seed = 1;
  const random = (limit) => (seed = (seed * 48_271) % 2_147_483_647) % limit;
  const text = (length) => Array.from({ length }, () => ['a', 'b ', '\n', '\r\n', 'é😀'][random(5)]).join('');
  const distinct = (word) => Array.from({ length: 1500 }, (_, at) => `${word} ${at}\n`).join('');
  const pairs = Array.from({ length: 200 }, () => [text(random(40)), text(random(40))]);
  for (const texts of [...pairs, [distinct('old'), distinct('new')]]) {
    const lines = folded(changedLines(...texts)).flatMap((row) => row.hidden ?? row);
    const join = (line) => line.words?.map((word) => word.text).join('') ?? line.text;
    const without = (kind) =>
      lines
        .filter((line) => line.kind !== kind)
        .map(join)
        .join('');
    deepEqual([without('added'), without('removed')], texts);
  }
});

test('three equal lines stay around a change, and a changed end of a line is marked', () => {
  const text = [...'abcdefghijklmnopq'].map((letter) => `${letter}\n`).join('');
  const lines = changedLines(text, text.replace('h\n', 'h\r\n'));
  const shape = (rows) => rows.map((row) => row.hidden?.length ?? row.text[0]).join('');
  deepEqual([shape(folded(lines)), shape(folded(lines, [0]))], ['4efghhijk6', 'abcdefghhijk6']);
  deepEqual(
    lines[8].words.filter(({ isChanged }) => isChanged),
    [{ text: '\r', isChanged: true }],
  );
});
