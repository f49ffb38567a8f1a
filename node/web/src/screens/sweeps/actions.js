// The buttons of a sweep. A guest who may only read can copy and export, but change nothing.

import { html } from '../../vendor/preact.js';
import { get, mayChange, path, send } from '../../core/api.js';
import { plural } from '../../core/format.js';
import { useKeys } from '../../core/keys.js';
import { jobHref } from '../../core/route.js';
import { Button } from '../../ui/basics.js';
import { saveCsv } from '../../ui/download.js';
import { act, ask, confirmStop, copy, Field, Menu } from '../../ui/overlays.js';
import { exportTable, isActive, sweepName } from './model.js';

const EXPORT_PAGE = 10_000;

const control = (sweep, action, body) => send('POST', path`/sweeps/${sweep.id}/${action}`, body);

export function Actions({ sweep }) {
  const { state, trials } = sweep;
  const isOwn = mayChange(sweep);
  const stop = isOwn && isActive(sweep) && (() => askToStop(sweep));
  const pause = () => act(() => control(sweep, 'pause'), 'Paused. Running trials continue.', resumeNow);
  const resumeNow = () => control(sweep, 'resume', {});
  const canResume = state === 'paused' || (!isActive(sweep) && trials.stopped > 0);
  // A population cannot grow.
  const canExtend = sweep.scheduler !== 'pbt';
  useKeys({ s: stop });
  return html`
    <${Menu} icon="more" label="More actions" kind="quiet">
      <${Button} icon="download" onClick=${() => act(() => exportTrials(sweep))}>Export the trials as CSV<//>
      <${Button} icon="copy" onClick=${() => copy(sweep.id)}>Copy the id<//>
      <${Button} icon="file" href=${jobHref(sweep.rounds.at(-1), { tab: 'code' })}>Code and details<//>
    <//>
    ${
      isOwn &&
      html`
        ${trials.failed > 0 && html`<${Button} icon="again" onClick=${() => askToRepeat(sweep)}>Repeat failed<//>`}
        ${canExtend && html`<${Button} icon="plus" onClick=${() => askToExtend(sweep)}>Add trials<//>`}
        ${state === 'running' && html`<${Button} icon="paused" onClick=${pause}>Pause<//>`}
        ${canResume && html`<${Button} icon="play" onClick=${() => act(resumeNow, 'The sweep continues')}>Resume<//>`}
      `
    }
    ${stop && html`<${Button} icon="stopped" kind="danger" onClick=${stop}>Stop<//>`}
  `;
}

function askToStop(sweep) {
  const text =
    'Running trials are stopped, and no further trial starts. Results stay, and you can resume the sweep later.';
  confirmStop(sweepName(sweep), 'the sweep', text, { run: () => control(sweep, 'stop') });
}

function askToRepeat(sweep) {
  const { failed, stopped } = sweep.trials;
  const others = !isActive(sweep) && stopped > 0 && `The sweep also resumes ${plural(stopped, 'stopped trial')}.`;
  const paused = sweep.state === 'paused' && 'The sweep also continues.';
  ask({
    title: `Run ${plural(failed, 'failed trial')} again?`,
    text: `They get the same files and parameters. ${others || paused || ''}`,
    confirm: 'Run again',
    run: () => control(sweep, 'resume', { failed: true }),
    done: `Submitted ${plural(failed, 'trial')} again`,
  });
}

function askToExtend(sweep) {
  const { total } = sweep.trials;
  ask({
    title: `Add trials to ${sweepName(sweep)}`,
    text: isActive(sweep) && 'They start when the present trials have ended.',
    fields: html`<${Field}
      label="Number of trials"
      name="trials"
      type="number"
      min="1"
      required
      value=${Math.min(total, 100)}
    />`,
    confirm: 'Add the trials',
    // With `first`, a request that is sent twice adds the trials once.
    run: ({ trials }) => control(sweep, 'extend', { trials: Number(trials), first: total }),
    done: 'Added the trials',
  });
}

async function exportTrials(sweep) {
  const pages = [];
  for (let offset = 0; offset < sweep.trials.total; offset += EXPORT_PAGE)
    pages.push((await get(path`/sweeps/${sweep.id}/trials?offset=${offset}&limit=${EXPORT_PAGE}`)).trials);
  saveCsv(`${sweepName(sweep)}.csv`, exportTable(sweep, pages.flat()));
}
