// Retracting the result of a job, with all that has used it, and undoing that.

import { html } from '../../vendor/preact.js';
import { send } from '../../core/api.js';
import { count, plural } from '../../core/format.js';
import { jobName } from '../../core/job.js';
import { jobHref } from '../../core/route.js';
import { Notice } from '../../ui/basics.js';
import { ask, Field } from '../../ui/overlays.js';

/** @typedef {{ id: string, name: string, user: string, cause: string, retracted?: string, may_change: boolean }} Job */
/** @typedef {{ jobs: Job[], versions: string[], services: string[], unexamined: string[] }} Spoiled */

const LISTED_MAX = 12;
const JOBS_AT_ONCE = 1000;

/** @param {Spoiled} found */
function Preview({ jobs, versions, services, unexamined }) {
  const others = [...versions, ...services.map((name) => `service ${name}`)];
  const foreign = jobs.filter((job) => !job.may_change).length;
  /** @param {Job} job */
  const line = ({ id, name, user, cause }) =>
    html`<p><a class="link" href=${jobHref(id)}>${name}</a> <span class="muted">of ${user}: ${cause}</span></p>`;
  return html`
    <div>${jobs.slice(0, LISTED_MAX).map(line)}</div>
    ${jobs.length > LISTED_MAX && html`<p class="muted">and ${count(jobs.length - LISTED_MAX)} more</p>`}
    ${others.length > 0 && html`<${Notice} kind="warning">Also affected: ${others.join(', ')}<//>`}
    ${foreign > 0 && html`<${Notice} kind="warning">You cannot change ${count(foreign)} of them.<//>`}
    ${
      unexamined.length > 0 &&
      html`<${Notice} kind="warning">The files of ${plural(unexamined.length, 'job')} are on no reachable node.<//>`
    }
  `;
}

/**
 * @param {Job[]} jobs
 * @param {string | null} why
 */
async function store(jobs, why) {
  for (let at = 0; at < jobs.length; at += JOBS_AT_ONCE) {
    await send('POST', '/retractions', { jobs: jobs.slice(at, at + JOBS_AT_ONCE), why });
  }
}

/** @param {{ id: string, name: string }} job */
export async function askToRetract(job) {
  /** @type {Spoiled} */
  const found = await send('POST', '/retractions/preview', { job: job.id });
  const jobs = found.jobs.filter((it) => it.may_change && !it.retracted);
  ask({
    title: `Retract ${jobName(job)}?`,
    text: 'These results leave means, best trials and the cache. They stay visible with your reason.',
    fields: html`<${Preview} ...${found} /><${Field} label="Reason" name="why" maxlength="500" required />`,
    confirm: `Retract ${plural(jobs.length, 'job')}`,
    isDangerous: true,
    run: (/** @type {{ why: string }} */ { why }) => store(jobs, why.trim()),
    done: `Retracted ${plural(jobs.length, 'job')}`,
  });
}

/** @param {{ id: string }} job */
export async function askToUndoRetraction(job) {
  /** @type {Spoiled} */
  const found = await send('POST', '/retractions/preview', { job: job.id });
  const why = found.jobs.find((it) => it.id === job.id)?.retracted ?? found.jobs[0]?.retracted;
  const listed = found.jobs.filter((it) => it.retracted === why);
  const jobs = listed.filter((it) => it.may_change);
  ask({
    title: 'Undo the retraction?',
    text: `These results count again. The reason was: ${why}`,
    fields: html`<${Preview} jobs=${listed} versions=${[]} services=${[]} unexamined=${found.unexamined} />`,
    confirm: `Restore ${plural(jobs.length, 'job')}`,
    run: () => store(jobs, null),
    done: `Restored ${plural(jobs.length, 'job')}`,
  });
}
