// What the compared jobs got, from the node's comparison: code, data, variables, options and packages.

import { get, path } from '../../core/api.js';
import { useQuery } from '../../core/live.js';

const KINDS = ['code', 'data', 'variable', 'option', 'package', 'earlier_result'];
const HASH_DIGITS = 7;

/** `values` has the columns of each job, named like those of the search. `differing` has the node's verdict on each. */
export function useComparison(ids, hasEqual) {
  const url = path`/comparison?all=${hasEqual}&jobs=${ids.join()}`;
  const { data, error, isStale } = useQuery(url, (signal) => get(url, signal));
  // The search has the command already.
  const rows = isStale || !data ? [] : data.rows.filter((row) => KINDS.includes(row.kind) && row.name !== 'command');
  const valuesOf = (at) =>
    rows.filter((row) => row.values[at] !== null).map((row) => [columnOf(row), shortened(row, row.values[at])]);
  return {
    error,
    values: new Map(ids.map((id, at) => [id, Object.fromEntries(valuesOf(at))])),
    differing: new Map(rows.map((row) => [columnOf(row), row.differs])),
  };
}

const columnOf = ({ kind, name }) => `${kind}:${name.replace(/^(file|env|option|package) |^git_/, '')}`;

const shortened = ({ kind }, text) =>
  ['code', 'earlier_result'].includes(kind) && /^[0-9a-f]{40,}$/.test(text) ? text.slice(0, HASH_DIGITS) : text;
