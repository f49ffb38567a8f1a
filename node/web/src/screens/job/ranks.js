// The choice among the nodes of a job that runs on several.

import { html } from '../../vendor/preact.js';
import { Select } from '../../ui/basics.js';

/** @typedef {{id: string, rank: number, node: {name: string}}} Rank */

/** @type {(attempt?: {id: string, node: {name: string}, ranks?: Rank[]}) => Rank[]} */
export const ranksOf = (attempt) => (attempt ? [{ ...attempt, rank: 0 }, ...(attempt.ranks ?? [])] : []);

/** @param {{ranks: Rank[], value: number, onChange: (rank: Rank) => void}} props */
export function RankChooser({ ranks, value, onChange }) {
  const options = ranks.map(({ rank, node }) => [rank, `Rank ${rank} on ${node.name}`]);
  const choose = (text) => onChange(ranks.find(({ rank }) => rank === Number(text)));
  return ranks.length > 1 && html`<${Select} label="Rank" options=${options} value=${value} onChange=${choose} />`;
}
