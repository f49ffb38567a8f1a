// The dialog that runs a job again with changes. It keeps the recorded parameters and the command together.

import { html, useState } from '../../vendor/preact.js';
import { Checkbox, Notice } from '../../ui/basics.js';
import { rerun } from '../../ui/job-actions.js';
import { ask, Field } from '../../ui/overlays.js';
import { readResources, ResourceFields } from '../../ui/resource-fields.js';
import { indentJson, joinWords, optionWords, splitWords } from './command.js';
import { disagreements } from './disagreements.js';

const TRIAL_HINT = 'If you change only the parameters, the sweep puts them into the command.';

const textsOf = (job) => ({ command: joinWords(job.command), params: indentJson(job.params_json) });

function conflictsOf(job, { command, params }) {
  const first = textsOf(job);
  if (command === first.command && (job.sweep || params === first.params)) return [];
  try {
    return disagreements({ command: job.command, params: job.params_json }, { command: splitWords(command), params });
  } catch {
    // The text is not complete yet. If it stays so, the submission reports it.
    return [];
  }
}

function CommandFields({ job }) {
  const [first] = useState(textsOf(job));
  const [texts, setTexts] = useState(first);
  const onInput = ({ target }) => setTexts((old) => ({ ...old, [target.name]: target.value }));
  const conflicts = conflictsOf(job, texts).join(', ');
  return html`
    <${Field}
      label="Command"
      name="command"
      class="mono"
      rows="2"
      required=${!job.image}
      value=${first.command}
      hint=${job.sweep && TRIAL_HINT}
      onInput=${onInput}
    />
    <${Field}
      label="Parameters"
      name="params"
      class="mono"
      rows="8"
      value=${first.params}
      hint="A JSON object. The job reads it with foundations.load_parameters()."
      onInput=${onInput}
    />
    ${
      conflicts &&
      html`
        <${Notice} key=${conflicts} kind="warning">
          <b>The command and the parameters differ in ${conflicts}.</b>
          <p>The job would record values that its command does not have. Change both fields.</p>
          <${Checkbox} required>Run it anyway<//>
        <//>
      `
    }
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
  const first = textsOf(job);
  const run = ({ name, command, params, options, resume, ...resources }) =>
    rerun(job, {
      name,
      command: command === first.command ? undefined : splitWords(command),
      params: params === first.params ? undefined : params.trim() || '{}',
      ...readResources(resources),
      gpus: Number(resources.gpus) === job.gpus ? undefined : Number(resources.gpus),
      options: optionWords(options),
      resume: Boolean(resume),
    });
  ask({ title: 'Edit and run', text: 'The new job gets the same files.', fields, confirm: 'Run', run });
}
