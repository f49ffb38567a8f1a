// The arithmetic of groups, the layout of a board of charts, and its exports.

import '../support/group-by.js';
import { deepEqual, equal, match, ok } from 'node:assert/strict';
import { test } from 'node:test';
import { against, meanCurve, stepsWithin, summarize } from '../../src/charts/combine.js';
import { entriesOf, jobLabels } from '../../src/charts/entries.js';
import { axisFor } from '../../src/charts/scales.js';
import { pointRows, svgOf } from '../../src/charts/files.js';
import { assignSlots, PINNED, rangeOf, sectionsOf, UNPREFIXED, withRange } from '../../src/charts/layout.js';
import { lineStyle } from '../../src/charts/scales.js';
import { attemptStarts, yRange } from '../../src/charts/series.js';
import { spreadText } from '../../src/core/groups.js';

const curve = (xs, ys, more) => ({ xs, ys, ...more });

test('an attempt is marked at its first point, unless no earlier one has points', () => {
  const points = { steps: [0, 1, 2, 3], seconds: [-9, -8, 1, 2], attempt_seconds: [-10, -3, 0, 5] };
  deepEqual([attemptStarts(points, false), attemptStarts(points, true)], [[2], [1]]);
});

test('jobs with the same name get the shortest time that tells them apart', () => {
  const job = (name, id, ...time) => ({ name, id, submitted: new Date(2027, 0, ...time).getTime() });
  const labels = (...jobs) => jobs.map(jobLabels(jobs));
  const first = job('a', 'id-0001', 5, 9, 30);
  deepEqual(labels(first, job('a', '2', 5, 9, 31), job('b', '3', 5)), ['a 09:30', 'a 09:31', 'b']);
  deepEqual(labels(first, job('a', '2', 5, 9, 30, 7)), ['a 09:30:00', 'a 09:30:07']);
  deepEqual(labels(first, job('a', '2', 6, 9, 30)), ['a 5 Jan 09:30', 'a 6 Jan 09:30']);
  deepEqual(labels(first, job('a', 'id-0002', 5, 9, 30)), ['a 0001', 'a 0002']);
});

test('a summary has the sample deviation, and counts only finite numbers', () => {
  deepEqual(summarize([1, null, 3, { f: 'nan' }, 5, 'text']), { jobs: 3, mean: 3, deviation: 2, min: 1, max: 5 });
  deepEqual([summarize([0.1, 0.1, 0.1]).mean, summarize([7]).deviation, summarize([])], [0.1, null, null]);
  equal(summarize([1.7e308, -1.7e308]).mean, 0);
  equal(spreadText(summarize([1, 3, 5]), 4), '± 2 (3 of 4)');
});

test('the mean of a group interpolates other steps, and leaves out jobs that have ended or diverged', () => {
  const members = [curve([0, 10, 20], [0, 10, null]), curve([0, 5, 20, 30], [2, 7, 22, 32])];
  const { xs, ys, summaries, band, gaps } = meanCurve(members, 'range');
  deepEqual(gaps, [20]);
  deepEqual(xs, [0, 5, 10, 20, 30]);
  deepEqual(ys, [1, 6, 11, 22, 32]);
  deepEqual(
    [summaries.map(({ jobs }) => jobs), band[0].ys],
    [
      [2, 2, 2, 1, 1],
      [0, 5, 10, 22, 32],
    ],
  );
});

test('each kind of band has its own width, and a repeated step counts once', () => {
  const members = [curve([0, 0], [0, 2]), curve([0], [3]), curve([0], [5])];
  const edges = (kind) => meanCurve(members, kind).band?.map((edge) => Number(edge.ys[0].toFixed(4)));
  deepEqual(['deviation', 'error', 'range', 'none'].map(edges), [[1, 5], [1.8453, 4.1547], [1, 5], undefined]);
});

test('a group does not start with only its shortest job', () => {
  const members = [curve([5, 15, 25], [1, 1, 1], { sizes: [10] }), curve([10, 30], [3, 3], { sizes: [20] })];
  deepEqual(meanCurve(members).ys.slice(0, 2), [2, 2]);
});

test('a metric as x axis is read at the step of each point', () => {
  const loss = curve([0, 99, 150, 400], [4, 3, 2, 1]);
  deepEqual(against(loss, curve([0, 200], [0, 2000])).xs, [0, 990, 1500]);
  deepEqual(against(loss, curve([0, 80, 100, 390], [0, 0, 1, 1])).xs, [0, 0, 1, 1]);
  deepEqual(against(loss, curve([0, 99, 400], [0.5, 0.1, 0.01])).ys, [1, 2, 3, 4]);
  const stepless = (ys) => curve([0, 0], ys, { count: 2, means: curve([0, 0], ys) });
  deepEqual(against(stepless([5, 6]), stepless([2, 1])).ys, [6, 5]);
  deepEqual(stepsWithin([{ steps: [0, 10, 20, 30], values: [0, 1, 2, 3] }], [1.2, 1.4]), [10, 20]);
});

test('the vertical range covers the band, obeys the user, and can ignore outliers', () => {
  const xs = [...Array(100).keys()];
  const line = curve(
    xs,
    xs.map((x) => (x === 50 ? 1e6 : 1 + x / 100)),
  );
  const range = (settings, more) => yRange([{ ...line, ...more }], [0, 99], settings);
  ok(range({})[1] > 1e6 && range({ ignoresOutliers: true })[1] < 2.1 && range({ ignoresOutliers: true })[0] < 1);
  ok(range({}, { band: [curve([0], [-1e6]), curve([0], [5e6])] })[1] > 5e6);
  deepEqual(range({ limits: [0, 3] }), [0, 3]);
  deepEqual(range({ limits: [2e6, null] }), [2e6, 3e6]);
  ok(range({ limits: [-1, null], isLog: true })[0] > 0.9);
});

test('metrics are in sections by their prefix, and a search is a text or a regular expression', () => {
  const metrics = ['layer/10/norm', 'val/loss', 'layer/2/norm', 'lr', 'f(x)', 'val/acc'];
  deepEqual(sectionsOf(metrics, ['val/acc', 'gone'], ''), [
    [PINNED, ['val/acc']],
    ['val', ['val/loss']],
    [UNPREFIXED, ['f(x)', 'lr']],
    ['layer', ['layer/2/norm', 'layer/10/norm']],
  ]);
  const found = (text) => sectionsOf(metrics, [], text).flatMap(([, names]) => names);
  deepEqual(['^LR$|acc', 'f(x)', 'f(', ' loss '].map(found), [['val/acc', 'lr'], ['f(x)'], ['f(x)'], ['val/loss']]);
});

test('a range in the address may be open, and its metric may have commas', () => {
  const texts = withRange(['1,2,a'], 'a,b', [null, 1e-7]);
  deepEqual(
    [rangeOf(texts, 'a,b'), rangeOf(texts, 'a')],
    [
      [null, 1e-7],
      [1, 2],
    ],
  );
  deepEqual(withRange(texts, 'a', [null, null]), [',1e-7,a,b']);
  for (const text of ['2,1,a', 'x,Infinity,a']) deepEqual(rangeOf([text], 'a'), [null, null]);
});

test('lines keep their styles, and no two of them look the same', () => {
  const keys = [...'abcdefghijk'];
  deepEqual(assignSlots(keys.toReversed(), 8), assignSlots(keys, 8));
  equal(new Set(assignSlots(keys, 8).values()).size, keys.length);
  equal(assignSlots(['b'], 8).get('b'), assignSlots(['a', 'b'], 8).get('b'));
  equal(new Set(Array.from({ length: 16 }, (_, at) => JSON.stringify(lineStyle(at)))).size, 16);
});

test('groups keep missing values, numbers and texts apart', () => {
  const jobs = [1, 'a', undefined, { f: 'nan' }, 1].map((lr) => ({ 'param:lr': lr }));
  const entries = entriesOf(jobs, ['param:lr']).map(({ label, jobs }) => `${label}: ${jobs.length}`);
  deepEqual(entries, ['lr 1: 2', 'lr a: 1', 'lr not set: 2']);
});

test('exports have only the zoomed points, and no markup of users', () => {
  const lines = [curve([0, 1, 2], [5, null, 7], { label: '<b>\u0001', title: 'a', job: 'id', color: 'red' })];
  deepEqual(pointRows('loss', lines, { settled: [1, 2], xKey: 'epoch' }), [
    ['name', 'epoch', 'loss', 'id'],
    ['a', 1, null, 'id'],
    ['a', 2, 7, 'id'],
  ]);
  const svg = svgOf('a&b', lines, {}, String);
  match(svg, />a&#38;b<.*>&#60;b&#62; </s);
  equal(svg.match(/<circle/g).length, 2);
});

test('an axis sorts texts by the numbers in them', () => {
  const names = ['lr1e-3-s1', 'lr0.01-s2', 'lr0.01-s10', 'lr0.1', 'lr0.1-s1', 'lr0.1-s3'];
  deepEqual(axisFor(names.toReversed()).marks, names);
});

test('the mean of a group keeps every step of a short zoom', () => {
  const xs = [...Array(1500).keys()];
  equal(meanCurve([curve(xs, xs)], 'none', [100, 200]).xs.filter((x) => x >= 100 && x <= 200).length, 101);
});
