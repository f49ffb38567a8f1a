// Shows how a sweep has used its trials, in the list of sweeps and on its own screen.

import { html } from '../../vendor/preact.js';
import { count, duration, plural, roughly } from '../../core/format.js';
import { hrefWith } from '../../core/route.js';
import { endedCount, STATES } from './model.js';

const statesOf = (trials) => STATES.filter((state) => trials[state]);

export function BudgetBar({ trials }) {
  const text = statesOf(trials).map((state) => `${count(trials[state])} ${state}`);
  return html`
    <span class="budget-bar" role="img" title=${text.join(', ')}>
      ${statesOf(trials).map((state) => html`<i key=${state} class=${state} style=${{ flexGrow: trials[state] }} />`)}
    </span>
  `;
}

export function timeText({ remaining_ms: left, ended_unix_ms: ended, submitted_unix_ms: submitted }) {
  if (left !== null) return `${roughly(left)} left`;
  return ended ? `took ${duration(ended - submitted)}` : '';
}

/** A link that lists the trials in one state, and scrolls to them. */
export function StateLink({ state, ...rest }) {
  const showTable = () => document.querySelector('.trials').scrollIntoView({ block: 'center' });
  return html`<a href=${hrefWith({ trials: state, from: '', brush: '' })} onClick=${showTable} ...${rest} />`;
}

export function Budget({ sweep }) {
  const { trials } = sweep;
  return html`
    <div class="budget">
      <div class="row">
        <span class="number">${count(endedCount(trials))} of ${plural(trials.total, 'trial')}</span>
        <${BudgetBar} trials=${trials} />
        <span class="muted">${timeText(sweep)}</span>
      </div>
      <div class="row wrap keys">
        ${statesOf(trials).map(
          (state) => html`<${StateLink} class="key ${state}" state=${state}>${count(trials[state])} ${state}<//>`,
        )}
        ${sweep.compute_ms > 0 && html`<span class="faint push">${duration(sweep.compute_ms)} of computing</span>`}
      </div>
    </div>
  `;
}
