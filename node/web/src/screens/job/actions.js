// The buttons of the job screen.

import { html } from '../../vendor/preact.js';
import { mayChange, maySubmit, path } from '../../core/api.js';
import { count, plural } from '../../core/format.js';
import { hasEnded, hasProcess, jobName } from '../../core/job.js';
import { useKeys } from '../../core/keys.js';
import { compareHref, go, projectHref } from '../../core/route.js';
import { Button, Notice } from '../../ui/basics.js';
import { Finder } from '../../ui/finder.js';
import { archiveJobs, mark, openTensorBoard, rerun, rerunJobs, stopJobs } from '../../ui/job-actions.js';
import { act, ask, copy, Field, Menu, openDialog } from '../../ui/overlays.js';
import { readResources, ResourceFields } from '../../ui/resource-fields.js';
import { askToServe } from '../services/deploy.js';
import { askToCorrect, askToMove, askToRegister } from './corrections.js';
import { editAndRun } from './edit.js';
import { askToRetract, askToUndoRetraction } from './retraction.js';

export function Actions({ job }) {
  const onJob = (other) => go(compareHref([job.id, other.id]));
  const compare = !job.array && (() => openDialog('Compare with', html`<${Finder} onJob=${onJob} />`));
  const stop = mayChange(job) && !hasEnded(job) && (() => stopJobs([job]));
  const keep = () =>
    act(() => mark(job, { kept: !job.kept }), job.kept ? 'Clean-up may remove the files' : 'The files are kept');
  const mayRerun = maySubmit() && hasProcess(job);
  const failed = !job.sweep && job.array?.failed;
  const retract = () => act(() => (job.retracted ? askToUndoRetraction : askToRetract)(job));
  const repeat = () => repeatFailed(job);
  useKeys({ c: compare, s: stop, r: mayRerun && (() => rerunJobs([job])) });
  return html`
    <${Menu} icon="more" label="More actions" kind="quiet">
      <${Button} icon="copy" onClick=${() => copy(job.submit_command)}>Copy the command<//>
      <${Button} icon="copy" onClick=${() => copy(job.id)}>Copy the id<//>
      ${mayChange(job) && html`<${Button} icon="edit" onClick=${() => rename(job)}>Rename<//>`}
      ${
        maySubmit() &&
        !job.array &&
        html`<${Button} icon="chart" onClick=${() => openTensorBoard([job])}>TensorBoard<//>`
      }
      ${
        maySubmit() &&
        !job.array &&
        hasEnded(job) &&
        (job.outputs || job.artifacts) &&
        html`<${Button} icon="plus" onClick=${() => act(() => askToRegister(job))}>Register a model<//>`
      }
      ${
        mayRerun &&
        !job.array &&
        job.state === 'completed' &&
        html`<${Button} icon="service" onClick=${() => askToServe(job)}>Serve its package<//>`
      }
      ${
        mayChange(job) &&
        hasEnded(job) &&
        html`
          <${Button} icon="right" onClick=${() => askToMove(job)}>Move to another project<//>
          ${
            !job.array &&
            !job.sweep &&
            html`<${Button} icon="edit" onClick=${() => askToCorrect(job)}>Correct a parameter<//>`
          }
          <${Button} icon="pin" onClick=${keep}>${job.kept ? 'Stop keeping' : 'Keep'} the files<//>
          <${Button} icon="archive" onClick=${() => archiveJobs([job], !job.archived)}>
            ${job.archived ? 'Restore' : 'Archive'}
          <//>
          <${Button} icon="stopped" onClick=${retract}>${job.retracted ? 'Undo the retraction' : 'Retract'}<//>
          <${Button} icon="trash" kind="danger" onClick=${() => remove(job)}>Delete<//>
        `
      }
    <//>
    ${compare && html`<${Button} icon="compare" onClick=${compare}>Compare<//>`}
    ${
      mayRerun &&
      html`
        ${failed > 0 && html`<${Button} icon="again" onClick=${repeat}>Repeat ${count(failed)} failed<//>`}
        <${Button} icon="edit" onClick=${() => editAndRun(job)}>Edit and run<//>
        <${Button} icon="again" onClick=${() => act(() => rerun(job), 'Submitted again')}>Run again<//>
      `
    }
    ${stop && html`<${Button} icon="stopped" kind="danger" disabled=${job.stop_requested} onClick=${stop}>Stop<//>`}
  `;
}

function rename(job) {
  const fields = html`<${Field} label="Name" name="name" value=${job.name} required />`;
  ask({ title: 'Rename the job', fields, confirm: 'Rename', run: ({ name }) => mark(job, { name: name.trim() }) });
}

function repeatFailed(job) {
  ask({
    title: `Run ${plural(job.array.failed, 'failed job')} again?`,
    text: 'A new array gets their indices, and the same files and parameters.',
    fields: html`<${ResourceFields} job=${job} />`,
    confirm: 'Run again',
    run: (resources) => rerun(job, { failed: true, ...readResources(resources) }),
    done: `Submitted ${plural(job.array.failed, 'job')} again`,
  });
}

function remove(job) {
  ask({
    title: `Delete ${jobName(job)}?`,
    text: 'Its log, metrics and files are deleted for everybody. This cannot be undone.',
    fields: job.kept && html`<${Notice} kind="warning">This job is kept: somebody has protected its files.<//>`,
    confirm: job.kept ? 'Delete the kept job' : 'Delete the job',
    isDangerous: true,
    change: () => ['DELETE', path`/jobs/${job.id}`],
    after: () => go(projectHref(job.project)),
  });
}
