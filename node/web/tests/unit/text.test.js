// The pure modules that read and write text: formats, filters, commands, CSV and logs.

import { deepEqual, equal, throws } from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { readCsv, writeCsv } from '../../src/core/csv.js';
import { byName, bytes, duration, parameter, time, value } from '../../src/core/format.js';
import { allOf, jobName, jobOfRun, quote } from '../../src/core/job.js';
import { labelsFor } from '../../src/core/labels.js';
import { exactSize, indentJson, joinWords, parseSize, splitWords } from '../../src/screens/job/command.js';
import { LINES_MAX, LogBuffer, parseLine } from '../../src/screens/job/log-buffer.js';

function linesOf(text, chunk = Infinity) {
  const [buffer, all] = [new LogBuffer(0), Buffer.from(text)];
  for (let at = 0; at < all.length; at += chunk) buffer.push(all.subarray(at, at + chunk));
  return buffer.lines.map(({ offset, spans }) => `${offset}:${spans.map((span) => span.text).join('')}`);
}

test('numbers, sizes and times are short', () => {
  equal(
    [0, 3e-5, 0.123456, -1234567, { f: 'nan' }, [1]].map((item) => value(item)).join(' '),
    '0 3e-5 0.1235 -1,234,567 NaN [1]',
  );
  deepEqual([0, 1536, 2 ** 40].map(bytes), ['0 B', '1.5 KiB', '1 TiB']);
  deepEqual([-5, 59_600, 3_840_000, 2e8].map(duration), ['0 ms', '1 min 00 s', '1 h 04 min', '2 d 7 h']);
  const day = (number) => new Date(2026, 0, number, 9, 5).getTime();
  deepEqual(
    [20, 19, 3, 0].map((number) => time(day(number), day(20))),
    ['Today 09:05', 'Mon 09:05', '3 Jan', '31 Dec 2025'],
  );
});

test('an impossible time and a reversed name do not garble a sentence', () => {
  equal(time(2 ** 63), 'Invalid date');
  equal(jobName({ id: 'a/2', name: 'x\u202ey' }), 'xy #2');
});

test('words of a filter are quoted, and alternatives stay together', () => {
  deepEqual(['metric:a/b', 'OR', 'a "b"', ''].map(quote), ['metric:a/b', '"OR"', '"a \\"b\\""', '""']);
  equal(allOf([' ', 'a or b', 'c']), '(a or b) and (c)');
});

test('an MLflow run id names a job of an array', () => {
  equal(jobOfRun('0123456789abcdef0123456789abcdef-0'), '01234567-89ab-cdef-0123-456789abcdef/0');
});

test('a quoted command has the same words for a shell and for the page', () => {
  const words = ['', "it's", '$HOME `id`', 'a\nb', '*', '\\', '"'];
  deepEqual(splitWords(joinWords(words)), words);
  equal(String(execFileSync('sh', ['-c', `printf '%s|' ${joinWords(words)}`])), `${words.join('|')}|`);
  throws(() => splitWords('echo "open'), /not closed/);
});

test('a size survives the form unchanged', () => {
  for (const size of [0, 1001, 1536 << 20]) equal(parseSize(exactSize(size)), size);
  for (const text of ['4G', '4Gi', '4 gib']) equal(parseSize(text), 2 ** 32);
  equal(parseSize('4GB'), 4e9);
  throws(() => parseSize('16'), /not a size/);
});

test('CSV keeps quotes and line breaks, and contains no formulas', () => {
  const rows = [
    ['a,b', 'say "x"', ''],
    ['1\n2', '', ''],
  ];
  deepEqual(readCsv(writeCsv(rows)), rows);
  equal(writeCsv([['=1+1', -1, { f: 'inf' }, undefined]]), "'=1+1,-1,inf,\r\n");
});

test('a log has the same lines however it is split', () => {
  for (const chunk of [1, 3, 100])
    deepEqual(linesOf('ä\r\n\x1b[1m1%\r9%\x1b[K\nend', chunk), ['0:ä', '4:9%', '17:end']);
});

test('progress bars take one line, also long and nested ones', () => {
  deepEqual(linesOf(`${'\rworking'.repeat(50_000)}\rdone\n`, 30_000), ['0:done']);
  deepEqual(linesOf('a\nouter 1\n\rinner 1\x1b[A\n\rinner 2\x1b[A\router 2\n'), ['0:a', '2:outer 2']);
});

test('the lines of a log are bounded in number and length', () => {
  equal(linesOf('x\n'.repeat(2 * LINES_MAX))[0], `${2 * LINES_MAX}:x`);
  equal(linesOf('x'.repeat(20_000)).length, 3);
  equal(linesOf('x'.repeat(10 << 20)).length, 31);
  equal(linesOf('\x1b[32m.\x1b[0m'.repeat(200_000)).length < 25, true);
});

test('colours become names, and other control sequences disappear', () => {
  const { spans } = parseLine('\x1b]0;title\x07\x1b[1;31ma\x1b[38;2;1;32;0mb\x1b[m\x1b[?25lc');
  deepEqual(spans.map(Object.values), [
    ['a', 'red', true],
    ['b', '', true],
    ['c', '', false],
  ]);
});

test('indenting parameters does not change their numbers and texts', () => {
  equal(indentJson('{"a":1.0, "b":["x,{",2]}'), '{\n  "a": 1.0,\n  "b": ["x,{", 2]\n}');
});

test('a chosen parameter is not rounded to another one', () => {
  deepEqual([0.99995, 8.851234567e-5, 1 / 3, 'a'].map(parameter), ['0.99995', '8.851e-5', '0.3333', 'a']);
});

test('numbers in names are sorted by value', () => {
  const sorted = ['', '3.6', '3.13', 'a', 'a-1', 'a0', 'a2', 'a2b', 'a10', 'a99999999999999999999999', 'ab'];
  deepEqual(sorted.toReversed().sort(byName), sorted);
});

test('short labels keep what differs, and whole numbers', () => {
  const labels = (length, ...texts) => texts.map(labelsFor(texts, length));
  deepEqual(labels(20, 'python train.py --lr 0.1 --fast', 'python train.py --lr 0.2 --fast'), [
    '… --lr 0.1 …',
    '… --lr 0.2 …',
  ]);
  deepEqual(labels(12, 'lr', 'model.optimizer.beta1', '-1,234,567,890,123'), [
    'lr',
    'mode…r.beta1',
    '-1,234,567,890,123',
  ]);
  deepEqual(labels(16, 'lr=8.851e-5,optimizer=adam'), ['lr=8.851e-5…izer=adam']);
  deepEqual(labels(12, 'encoder.layer.1.attention', 'encoder.layer.2.attention'), ['…yer.1.atte…', '…yer.2.atte…']);
});
