// The layout of the graph of a pipeline, and the texts about its steps.

import { deepEqual, equal, ok } from 'node:assert/strict';
import { test } from 'node:test';
import { placeSteps } from '../../src/screens/pipelines/layout.js';
import { caption, countsText, needsText } from '../../src/screens/pipelines/model.js';

const place = (needs) => placeSteps(Object.entries(needs).map(([name, needs]) => ({ name, needs: [...needs] })));
const boxes = ({ stages }) => stages.filter((item) => !item.isLane);
const positions = (graph) => Object.fromEntries(boxes(graph).map(({ name, column, row }) => [name, [column, row]]));
const source = (item) => (item.isLane ? source(item.inputs[0]) : item.name);

test('a step stands after all that it needs, and between them', () => {
  const graph = place({ d: 'bc', b: 'a', c: 'a', a: '' });
  deepEqual(positions(graph), { a: [0, 0.5], b: [1, 0], c: [1, 1], d: [2, 0.5] });
  deepEqual([graph.columns, graph.rows], [3, 2]);
});

test('separate chains do not cross', () => {
  deepEqual(positions(place({ a: '', b: '', y: 'b', x: 'a' })), { a: [0, 0], b: [0, 1], x: [1, 0], y: [1, 1] });
});

test('lines that skip a column share a lane beside a straight chain', () => {
  const graph = place({ a: '', b: 'a', c: 'ab', d: 'ac' });
  const lanes = graph.stages.filter((item) => item.isLane);
  deepEqual(lanes.map(source), ['a', 'a']);
  equal(positions(graph).a[1], positions(graph).b[1]);
});

test('no steps, unknown steps and cycles do no harm', () => {
  deepEqual(place({}), { stages: [], columns: 0, rows: 0 });
  equal(boxes(place({ a: 'ab?', b: 'a' })).length, 2);
});

test('in random graphs, every need has its line, and nothing overlaps', () => {
  let seed = 1;
  const random = () => (seed = (seed * 48_271) % 2_147_483_647) / 2_147_483_647;
  for (let size = 1; size <= 100; size += 9) {
    const names = Array.from({ length: size }, (_, at) => `s${at}`);
    const needs = Object.fromEntries(names.map((name, at) => [name, names.slice(0, at).filter(() => random() < 0.08)]));
    const graph = place(needs);
    for (const box of boxes(graph)) deepEqual(box.inputs.map(source), needs[box.name]);
    graph.stages.forEach((item, at) => {
      ok(item.row >= 0 && item.row + 1 <= graph.rows && item.inputs.every(({ column }) => column === item.column - 1));
      const next = graph.stages[at + 1];
      const least = [0.99, 0.64, 0.29][Boolean(item.isLane) + Boolean(next?.isLane)];
      ok(next?.column !== item.column || next.row - item.row > least);
    });
  }
});

test('a step says where it runs, and what it waits for', () => {
  const job = { state: 'running', started_unix_ms: 1000, node: { name: 'wren' } };
  equal(caption({ state: 'running', job }, 6000), '5 s on wren');
  equal(caption({ state: 'running', job: { ...job, paused: 'its owner is there' } }), 'paused');
  equal(caption({ state: 'failed', job: { ...job, state: 'failed', ended_unix_ms: 3000 } }), 'failed, 2 s on wren');
  equal(caption({ state: 'skipped', job: null }), 'skipped');
  equal(needsText({ needs: ['a', 'b'], when: 'one_failed', condition: '' }), 'a, b · if one fails');
  equal(needsText({ needs: [], when: 'all_succeeded', condition: 'false' }), 'if false');
  equal(countsText({ waiting: 2, completed: 1 }), '1 completed, 2 waiting');
});
