// The computations behind the screens of models and services.

import { deepEqual, equal, match } from 'node:assert/strict';
import { test } from 'node:test';
import { runs, valueAxis } from '../../src/charts/time-axis.js';
import { trafficSeries, withShare } from '../../src/screens/services/model.js';
import { bodyOf, curlCode, indented, pythonCode, scoresOf } from '../../src/screens/services/request.js';
import { jobGraph } from '../../src/screens/versions/lineage-layout.js';

test('an axis encloses its values, also equal ones and none', () => {
  deepEqual(valueAxis([3, null, 214], true), [0, 100, 200, 300]);
  deepEqual(valueAxis([], true), [0, 0.5, 1]);
  deepEqual(valueAxis([-10, -10]), [-11, -10.5, -10, -9.5, -9]);
  deepEqual(runs({ xs: [1, 2, 3], ys: [0, null, 5] }), [[[1, 0]], [[3, 5]]]);
});

test('a revision is only drawn around its traffic, and joined intervals keep their peak', () => {
  const traffic = Array.from({ length: 240 }, (_, at) =>
    at === 100
      ? { requests_per_s: 8, errors_per_s: 2, median_ms: 3, p99_ms: 90 }
      : { requests_per_s: 0, errors_per_s: 0 },
  );
  const revisions = [traffic, traffic.with(100, traffic[0])].map((traffic, revision) => ({ revision, traffic }));
  const [{ points }, ...others] = trafficSeries({ unix_ms: [...traffic.keys()], revisions });
  deepEqual([others.length, points.filter(Boolean).length], [0, 3]);
  deepEqual(points[50], { requests_per_s: 4, errors_per_s: 1, median_ms: 3, p99_ms: 90 });
});

test('the rest of a share goes to the only other revision with traffic', () => {
  deepEqual(withShare({ 1: 0, 2: 90, 3: 10 }, {}, 3, 25), { 1: 0, 2: 75, 3: 25 });
  deepEqual(withShare({ 1: 0, 2: 90, 3: 10 }, {}, 1, 5), { 1: 5, 2: 90, 3: 10 });
  deepEqual(withShare({ 2: 0, 3: 100 }, { 2: 90, 3: 10 }, 3, 10), { 2: 90, 3: 10 });
});

test('a request keeps what was typed, and its code quotes it', () => {
  const parameters = [{ name: 'a', annotation: 'str' }, { name: 'b' }, { name: 'c' }, { name: 'd' }];
  const body = bodyOf(parameters, ({ name }) => ({ a: 'true', b: '[1.0, null]', c: "it's", d: ' ' })[name]);
  equal(body, `{"a": "true", "b": [1.0, null], "c": "it's"}`);
  match(pythonCode({ url: 'http://x/predict', body }), /json=\{"a": "true", "b": \[1\.0, None\]/);
  match(curlCode({ url: 'http://x/predict', body, revision: 2 }), /fnode-revision: 2.*"it'\\''s"/s);
});

test('only probabilities become bars, and JSON keeps its numbers', () => {
  deepEqual(scoresOf({ scores: { a: 0.2, b: 0.8 } }).flat(), ['b', 0.8, 'a', 0.2]);
  equal(scoresOf({ precision: 0.9, recall: 0.8 }), null);
  equal(indented('{"a":[1.0,2],"b":"{,"}'), '{\n  "a": [1.0, 2],\n  "b": "{,"\n}');
});

test('a long column of a lineage counts what it leaves out', () => {
  const read = Array.from({ length: 9 }, (_, at) => ({ kind: 'dataset', name: `d${at}`, label: 'v1' }));
  const { stages, columns } = jobGraph({ id: '1', name: 'train', read, made: [] });
  deepEqual([columns, ...stages.map(({ name }) => name)], [2, 'd0', 'd1', 'd2', '6 more', 'train']);
});
