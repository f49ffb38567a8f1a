// The fields of a form for the CPUs, the memory and the GPUs of a job.

import { html } from '../vendor/preact.js';
import { exactSize, parseSize } from '../screens/job/command.js';
import { Field } from './overlays.js';

export const ResourceFields = ({ job }) => html`
  <div class="row">
    <${Field} label="CPUs" name="cpus" type="number" min="0" step="any" value=${job.cpu_milli / 1000} />
    <${Field} label="Memory" name="memory" placeholder="any" value=${exactSize(job.memory_bytes)} />
    <${Field} label="GPUs" name="gpus" type="number" min="0" value=${job.gpus} />
  </div>
`;

export const readResources = ({ cpus, memory, gpus }) => ({
  cpu_milli: Math.round(cpus * 1000),
  memory_bytes: parseSize(memory),
  gpus: Number(gpus),
});
