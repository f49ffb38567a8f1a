// The dialog that changes a schedule. While the user types, the node says what the pattern means.

import { html, useState } from '../../vendor/preact.js';
import { get, path } from '../../core/api.js';
import { roughly } from '../../core/format.js';
import { useQuery } from '../../core/live.js';
import { Facts } from '../../ui/basics.js';
import { Choice } from '../../ui/choice.js';
import { ask, Field } from '../../ui/overlays.js';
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
  function change(values, changed) {
    const pick = (all) => Object.fromEntries(all.filter(([name]) => changed.has(name)).map(([, ...entry]) => entry));
    const { cpu_milli: cpus, memory_bytes: memory, gpus } = job ? readResources(values) : {};
    const ofJob = pick([
      ['command', 'command', changed.has('command') && splitWords(values.command)],
      ['cpus', 'cpu_milli', cpus],
      ['memory', 'memory_bytes', memory],
      ['gpus', 'gpus', gpus],
    ]);
    const settings = pick(['pattern', 'timezone', 'overlap'].map((name) => [name, name, values[name].trim()]));
    return ['PATCH', url, { ...settings, job_changes: Object.keys(ofJob).length ? ofJob : undefined }];
  }
  ask({ title: `Edit ${name}`, fields, confirm: 'Save', change, done: `Saved ${name}` });
}
