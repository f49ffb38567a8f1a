// Places the steps of a pipeline in columns, with the method of Sugiyama, Tagawa and Toda (1981). Pure functions.
// A line that skips a column gets a lane there. Behind a box, it would look like a dependency on that step.

import { sum } from '../../core/format.js';

/** The height of a lane, where that of a box is 1. */
const LANE_HEIGHT = 0.3;

/** Gives each step the first column after all steps that it needs. Unknown names and cycles are ignored. */
function assignColumns(steps) {
  const byName = new Map(steps.map((step) => [step.name, step]));
  const placed = new Map();
  function place(name) {
    if (placed.has(name) || !byName.has(name)) return placed.get(name);
    placed.set(name, undefined);
    const inputs = [...new Set(byName.get(name).needs)].map(place).filter(Boolean);
    const column = Math.max(-1, ...inputs.map((input) => input.column)) + 1;
    return placed.set(name, { ...byName.get(name), inputs, column }).get(name);
  }
  return steps.map((step) => place(step.name));
}

/** Returns lanes, so that each input is in the column before. All lines from one step share their lanes. */
function addLanes(boxes) {
  const chains = new Map(boxes.map((box) => [box, [box]]));
  function reach(source, column) {
    const chain = chains.get(source);
    while (chain.at(-1).column < column)
      chain.push({ isLane: true, inputs: [chain.at(-1)], column: chain.at(-1).column + 1 });
    return chain[column - source.column];
  }
  for (const box of boxes) box.inputs = box.inputs.map((input) => reach(input, box.column - 1));
  return [...chains.values()].flatMap((chain) => chain.slice(1));
}

const heightOf = (item) => (item.isLane ? LANE_HEIGHT : 1);
const meanRow = ({ inputs }) => sum(inputs, (input) => input.row) / (inputs.length || 1);

/** Sorts a column by the rows of its inputs, and moves each item as near to them as the others allow. */
function stack(items) {
  items.sort((one, other) => meanRow(one) - meanRow(other));
  let bottom = -Infinity;
  for (const item of items) {
    item.row = Math.max(meanRow(item), bottom + heightOf(item) / 2);
    bottom = item.row + heightOf(item) / 2;
  }
  // Only the boxes count, so that a chain of steps stays straight beside a lane.
  const boxes = items.filter((item) => !item.isLane);
  const shift = sum(boxes, (box) => box.row - meanRow(box)) / boxes.length;
  for (const item of items) item.row -= shift;
}

/** Takes steps with a `name` and the names that each one `needs`, in any order. Returns what `Graph` draws. */
export function placeSteps(steps) {
  const boxes = assignColumns(steps);
  const items = [...boxes, ...addLanes(boxes)];
  const columns = Math.max(-1, ...boxes.map((box) => box.column)) + 1;
  for (let column = 0; column < columns; column++) stack(items.filter((item) => item.column === column));
  const top = items.reduce((least, item) => Math.min(least, item.row), Infinity);
  for (const item of items) item.row -= top;
  const rows = items.reduce((most, item) => Math.max(most, item.row + 1), 0);
  return { stages: items.sort((one, other) => one.column - other.column || one.row - other.row), columns, rows };
}
