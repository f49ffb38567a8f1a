// The rows, axes and sentences of the sweep screen.

import { deepEqual, equal } from 'node:assert/strict';
import { test } from 'node:test';
import { NOT_SET } from '../../src/charts/scales.js';
import * as model from '../../src/screens/sweeps/model.js';

const SWEEP = { objective: { metric: 'loss', goal: 'minimize' }, scheduler: '', parameters: [], improvements: [] };
const trial = (number, value, more) => ({ number, value, state: 'completed', params: {}, reports: [], ...more });
const rowsOf = (trials, sweep = SWEEP) => model.rowsOf(sweep, trials, model.parametersOf(sweep, trials));
const numbers = (rows) => rows.map((row) => row.number);
const pruned = (step) => ({ state: 'pruned', reports: [{ step }] });

test('completed trials rank first, then those that came furthest, and each appears once', () => {
  const trials = [trial(0, 0, { state: 'failed' }), trial(1, 1, pruned(1)), trial(2, 2, pruned(3)), trial(3, 4)];
  trials.push(trial(4, 3), trial(4, 3), trial(5, null));
  deepEqual(numbers(rowsOf(trials)), [4, 3, 2, 1, 0]);
  deepEqual(numbers(rowsOf(trials, { ...SWEEP, objective: { goal: 'maximize' } })), [3, 4, 2, 1, 0]);
});

test('the line of the best ignores pruned trials, and has improvements that the sample lacks', () => {
  const rows = rowsOf([trial(0, 5), trial(1, 0, pruned(1)), trial(2, 6), trial(4, 3), trial(5, 3)]);
  const improvements = [{ number: 3, value: 4 }];
  deepEqual(numbers(model.records({ ...SWEEP, improvements }, rows)), [0, 3, 4]);
  deepEqual(numbers(model.records({ ...SWEEP, improvements, scheduler: 'asha' }, rows)), [0, 4]);
});

test('an axis follows the definition, and has a place for a parameter that is not set', () => {
  const rows = rowsOf([1, 2, 4, undefined].map((lr, at) => trial(at, 0, { params: { lr } })));
  const places = (more) => {
    const { at } = model.parameterAxis({ column: 'param:lr', range: 'a range', values: [], ...more }, rows);
    return rows.map((row) => at(row['param:lr']).toFixed(2));
  };
  deepEqual(places({ is_log: true }), ['0.20', '0.60', '1.00', '0.00']);
  deepEqual(places({ is_log: false }), ['0.20', '0.47', '1.00', '0.00']);
});

test('an axis ends at round numbers, and a column has one number of decimals', () => {
  const rows = [1.37e-5, 4.01e-3].map((x) => ({ x }));
  const { marks } = model.parameterAxis({ column: 'x', range: 'a range', values: [], is_log: true }, rows);
  deepEqual([marks[0], marks.at(-1)], [1e-5, 5e-3]);
  deepEqual([0.42, 3 / 7].map(model.alike([0.42, 3 / 7, 'text', undefined], 3)), ['0.420', '0.429']);
  deepEqual([0.9, 0.9999].map(model.alike([0.9, 0.9999], 3)), ['0.9000', '0.9999']);
  equal(model.alike([4, 12], 3)(4), '4');
});

test('a diverged trial does not squeeze the others', () => {
  const axis = model.resultAxis([1, 2, 3, 4, 5, 1e30], -1);
  deepEqual([1, 3, 5, 1e30].map(axis.at), [0, 0.5, 1, 1]);
  deepEqual([5, 1e30].map(axis.isBeyond), [false, true]);
  equal(model.resultAxis([7], 1).at(7), 0.5);
});

test('a finding names the range or the usual value of the best trials', () => {
  const finding = (...values) =>
    model.finding(
      { name: 'x', column: 'x' },
      values.map((x) => ({ x })),
    );
  equal(finding(0.3, 0.1, 0.2, 9), 'The best 3 trials have x from 0.1 to 0.3.');
  equal(finding('sgd', 'adam', 'adam'), '2 of the best 3 trials have x adam.');
  equal(finding(NOT_SET, NOT_SET, NOT_SET), 'The best 3 trials have no x.');
});

test('thinning keeps both ends', () => {
  deepEqual(model.thinned([...Array(101).keys()], 3), [0, 50, 100]);
});
