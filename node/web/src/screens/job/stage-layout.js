// Places the stages of a graph in columns, from left to right. Pure functions.

/** Gives each stage a `column` and a `row`. Each stage must come after those that it needs. Columns are centred. */
export function placeStages(stages) {
  const [placed, heights] = [new Map(), []];
  for (const stage of stages) {
    const inputs = stage.needs.map((uuid) => placed.get(uuid)).filter(Boolean);
    const column = Math.max(-1, ...inputs.map((input) => input.column)) + 1;
    heights[column] ??= 0;
    placed.set(stage.uuid, { ...stage, inputs, column, row: heights[column]++ });
  }
  const rows = Math.max(0, ...heights);
  for (const stage of placed.values()) stage.row += (rows - heights[stage.column]) / 2;
  return { stages: [...placed.values()], columns: heights.length, rows };
}

/** The state of a stage. Its record is not written after the end of the job, so it may be out of date. */
export function stageState({ state, hit }, hasJobEnded) {
  if (hit) return 'hit';
  if (['completed', 'failed', 'stopped'].includes(state)) return state;
  if (hasJobEnded) return 'stopped';
  return state === 'running' ? state : 'queued';
}
