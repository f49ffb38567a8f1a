// The dialog that changes a schedule. While the user types, the node says what the pattern means.

import { html, useState } from '../../vendor/preact.js';
import { get, path, send } from '../../core/api.js';
import { roughly, sentence } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { Facts } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { ask, Field, toast } from '../../ui/overlays.js';
import { readResources, ResourceFields } from '../../ui/resource-fields.js';
import { joinWords, splitWords } from '../job/command.js';

export const OVERLAPS = { allow: 'Start another one', skip: 'Skip the tick', replace: 'Replace that run' };

/** A tick in the time zone of its schedule. Most ticks have no seconds. */
export const tickText = ({ local }) => local.replace(/(\d\d:\d\d):00/, '$1');
export const nextRuns = (ticks) => ticks.map((tick) => [tickText(tick), `in ${roughly(tick.unix_ms - Date.now())}`]);

function Pattern({ schedule }) {
  const [values, setValues] = useState({ pattern: schedule.pattern, timezone: schedule.timezone });
  const url = path`/schedule-preview?count=3&pattern=${values.pattern}&timezone=${values.timezone.trim()}`;
  const { data, error } = useQuery(url, (signal) => get(url, signal), { delay: 200 });
  const onInput = ({ target }) => setValues({ ...values, [target.name]: target.value });
  return html`
    <div class="row" onInput=${onInput}>
      <${Field} label="Pattern" name="pattern" class="mono" required value=${schedule.pattern} />
      <${Field} label="Time zone" name="timezone" list="zones" required value=${schedule.timezone} />
      <datalist id="zones">
        ${Intl.supportedValuesOf('timeZone').map((zone) => html`<option value=${zone} />`)}
      </datalist>
    </div>
    <div class="pattern-preview" aria-live="polite">
      ${
        error
          ? html`<p class="worse">${error.message}</p>`
          : data && html`<b>${data.words}</b><${Facts} facts=${nextRuns(data.next)} />`
      }
    </div>
  `;
}

export function askToEdit(url, schedule) {
  const { name, job, overlap } = schedule;
  const overlaps = Object.entries(OVERLAPS);
  const fields = html`
    <${Pattern} schedule=${schedule} />
    <${Choice} label="If a run has not ended" name="overlap" options=${overlaps} initial=${overlap} />
    ${
      job &&
      html`
        <${Field} label="Command" name="command" class="mono" rows="2" value=${joinWords(job.command)} />
        <${ResourceFields} job=${job} />
      `
    }
  `;
  async function run(values) {
    const changed = job && { ...job, ...readResources(values), command: splitWords(values.command) };
    const all = { pattern: values.pattern, timezone: values.timezone.trim(), overlap: values.overlap, job: changed };
    // What is sent counts as a change, even if it is the same as before.
    const changes = Object.entries(all).filter(
      ([key, value]) => JSON.stringify(value) !== JSON.stringify(schedule[key]),
    );
    const { warning } = await send('PATCH', url, Object.fromEntries(changes));
    if (warning) toast(sentence(warning), { isError: true });
  }
  ask({ title: `Edit ${name}`, fields, confirm: 'Save', run, done: `Saved ${name}` });
}
