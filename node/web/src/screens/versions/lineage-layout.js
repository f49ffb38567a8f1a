// Turns the lineage of a version or of a job into the boxes of a graph. Pure functions.

import { count } from '../../core/format.js';
import { jobName } from '../../core/job.js';
import { placeStages } from '../job/stage-layout.js';

const BOXES_MAX = 4;

const versionBox = ({ kind, project, name, label }) => ({ type: kind, project, name, label });
const jobBox = (job) => ({ type: 'job', name: jobName(job), id: job.id, user: job.user });
const serviceBox = (name) => ({ type: 'service', name });

/** At most `BOXES_MAX` boxes. The last one counts those that are left out. */
function shortened(boxes, total = boxes.length) {
  if (total <= BOXES_MAX) return boxes;
  const shown = boxes.slice(0, BOXES_MAX - 1);
  return [...shown, { type: 'more', name: `${count(total - shown.length)} more` }];
}

/** Connects each box with all boxes of the column before. Empty columns are left out. */
function chain(...all) {
  const columns = all.filter((boxes) => boxes.length);
  const ids = columns.map((boxes, column) => boxes.map((_, row) => `${column}/${row}`));
  const linked = (boxes, at) => boxes.map((box, row) => ({ ...box, uuid: ids[at][row], needs: ids[at - 1] ?? [] }));
  return placeStages(columns.flatMap(linked));
}

/** What the job of a version read, that job, the version, and the services and jobs that use it. */
export function versionGraph({ asset, version, made_by: maker, used_by: users, uses, services }) {
  return chain(
    shortened(maker?.read.map(versionBox) ?? []),
    maker ? [jobBox(maker)] : [],
    [{ ...versionBox({ ...asset, label: version.label }), isCurrent: true }],
    shortened([...services.map(serviceBox), ...users.map(jobBox)], services.length + uses),
  );
}

export const jobGraph = (job) =>
  chain(
    shortened(job.read.map(versionBox)),
    [{ ...jobBox(job), isCurrent: true }],
    shortened(job.made.map(versionBox)),
  );
