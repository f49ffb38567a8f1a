// The dialog that runs a job again with changes. The node keeps its parameters and its command together.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { go, jobHref } from '../../core/route.js';
import { Checkbox } from '../../ui/basics.js';
import { ask, Field } from '../../ui/overlays.js';
import { readResources, ResourceFields } from '../../ui/resource-fields.js';
import { indentJson, joinWords, optionWords, splitWords } from './command.js';

const HINT = 'An option that you change also changes the parameter of that name.';
const TRIAL_HINT = 'If you change only the parameters, the sweep puts them into the command.';

const textsOf = (job) => ({ command: joinWords(job.command), params: indentJson(job.params_json) });

function CommandFields({ job }) {
  const first = textsOf(job);
  return html`
    <${Field}
      label="Command"
      name="command"
      class="mono"
      rows="2"
      required=${!job.image}
      value=${first.command}
      hint=${job.sweep ? TRIAL_HINT : HINT}
    />
    <${Field}
      label="Parameters"
      name="params"
      class="mono"
      rows="8"
      value=${first.params}
      hint="A JSON object. The job reads it with foundations.load_parameters()."
    />
  `;
}

export function editAndRun(job) {
  const fields = html`
    <${Field} label="Name" name="name" value=${job.name} />
    <${CommandFields} job=${job} />
    <${ResourceFields} job=${job} />
    <${Field}
      label="Other options"
      name="options"
      class="mono"
      placeholder="--timeout 3d --gpu-model a100"
      hint="Options of fnode submit. What you do not give stays as it was."
    />
    ${
      (job.checkpoint || job.options.some((word) => word.startsWith('--checkpoint='))) &&
      html`<${Checkbox} name="resume">Continue from the last checkpoint<//>`
    }
  `;
  const change = ({ name, command, params, options, resume, ...resources }, changed) => [
    'POST',
    path`/jobs/${job.id}/rerun`,
    {
      name,
      command: changed.has('command') ? splitWords(command) : undefined,
      params: changed.has('params') ? params.trim() || '{}' : undefined,
      ...readResources(resources),
      gpus: changed.has('gpus') ? Number(resources.gpus) : undefined,
      options: optionWords(options),
      resume: Boolean(resume),
    },
  ];
  const after = ({ id }) => go(jobHref(id));
  ask({ title: 'Edit and run', text: 'The new job gets the same files.', fields, confirm: 'Run', change, after });
}
