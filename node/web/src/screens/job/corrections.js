// What a user can do with a job that has ended: register its model, move it, and correct a parameter.

import { html } from '../../vendor/preact.js';
import { get, path, send } from '../../core/api.js';
import { parseExactly } from '../../core/json.js';
import { assetHref, go } from '../../core/route.js';
import { mark } from '../../ui/job-actions.js';
import { ask, Field } from '../../ui/overlays.js';

/** @typedef {{ id: string, project: string, outputs?: object }} Job */

/** A directory with such a file is one model as a whole. */
const DESCRIPTIONS = ['config.json', 'adapter_config.json', 'MLmodel', 'saved_model.pb'];
const MODEL_FILE = /\.(safetensors|pt|pth|ckpt|bin|onnx|joblib|pkl|pickle|keras|h5|gguf|ubj|cbm|pb)$/;

/**
 * Guesses where the model is: the largest file that looks like one, outside of checkpoints if possible.
 * @param {{ path: string, size_bytes: number }[]} files
 * @returns {string}
 */
function guessModel(files) {
  const rank = (file) => 2 * MODEL_FILE.test(file.path) + !/checkpoint/.test(file.path);
  const [best] = files.toSorted((one, other) => rank(other) - rank(one) || other.size_bytes - one.size_bytes);
  const directory = best?.path.replace(/\/?[^/]*$/, '');
  const isWhole = directory && files.some((file) => DESCRIPTIONS.some((name) => file.path === `${directory}/${name}`));
  return isWhole ? directory : (best?.path ?? '');
}

/** @param {Job} job */
export async function askToRegister(job) {
  const { files } = job.outputs ? await get(path`/jobs/${job.id}/outputs`) : { files: [] };
  ask({
    title: 'Register a model',
    text: 'It becomes the next version of this name, with the parameters and metrics of this job.',
    fields: html`
      <${Field} label="Name" name="name" value=${job.project} required />
      <${Field}
        label="File or directory"
        name="source"
        value=${guessModel(files)}
        hint="Empty: the whole directory of the job."
      />
    `,
    confirm: 'Register',
    async run({ name, source }) {
      const added = await send('POST', path`/models/${name.trim()}/versions`, { job: job.id, path: source.trim() });
      go(assetHref({ ...added, kind: 'model' }, added.version.label));
    },
  });
}

/** @param {Job} job */
export function askToMove(job) {
  ask({
    title: 'Move to another project',
    text: 'All readers of that project can then see its code, log and files.',
    fields: html`<${Field} label="Project" name="project" value=${job.project} required />`,
    confirm: 'Move',
    run: ({ project }) => mark(job, { project: project.trim() }),
  });
}

/**
 * @param {string} text
 * @returns {unknown} the value if the text is JSON, such as a number, and else the text
 */
function parsed(text) {
  try {
    return parseExactly(text);
  } catch {
    return text;
  }
}

/** @param {Job} job */
export function askToCorrect(job) {
  ask({
    title: 'Correct a parameter',
    text: 'This changes only the record. The command and the files stay as they were.',
    fields: html`<${Field} label="Name" name="name" required /><${Field} label="Value" name="text" required />`,
    confirm: 'Correct',
    change: ({ name, text }) => [
      'PATCH',
      path`/jobs/${job.id}/marks`,
      { params: { [name.trim().replace(/^-+/, '')]: parsed(text.trim()) } },
    ],
  });
}
