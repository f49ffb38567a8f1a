// The description of a project and the notes on it. Both are written in Markdown.

import { html } from '../../vendor/preact.js';
import { get, mayChange, maySubmit, path, send, session } from '../../core/api.js';
import { useQuery } from '../../core/live.js';
import { Button, Pending, Section, Time } from '../../ui/basics.js';
import { ask, Field } from '../../ui/overlays.js';
import { Markdown } from './markdown.js';

function write(title, value, save) {
  const fields = html`<${Field} label="Text" name="text" rows="10" value=${value} hint="You can use Markdown." />`;
  ask({ title, fields, confirm: 'Save', run: ({ text }) => save(text) });
}

export default function Notes({ project }) {
  const url = path`/projects/${project}`;
  const load = (signal) => Promise.all([get(url, signal), get(`${url}/notes`, signal)]);
  const { data, error } = useQuery(url, load, { every: 15_000 });
  if (!data) return html`<${Pending} error=${error} />`;
  const [{ description }, { notes }] = data;
  const edit = () => write('Describe the project', description, (description) => send('PUT', url, { description }));
  const add = () => write('Add a note', '', (text) => send('POST', `${url}/notes`, { text, user: session.value.user }));
  return html`
    <div class="columns even">
      <${Section}
        title="Description"
        actions=${mayChange({ project }) && html`<${Button} icon="edit" onClick=${edit}>Edit<//>`}
      >
        ${
          description
            ? html`<${Markdown} text=${description} />`
            : html`<p class="hint">There is no description yet.</p>`
        }
      <//>
      <${Section} title="Notes" actions=${maySubmit() && html`<${Button} icon="plus" onClick=${add}>Add a note<//>`}>
        ${notes.toReversed().map(
          (note) => html`
            <article class="project-note">
              <b>${note.user}</b> <span class="faint"><${Time} at=${note.written_unix_ms} /></span>
              <${Markdown} text=${note.text} />
            </article>
          `,
        )}
        ${!notes.length && html`<p class="hint">Notes record what was tried, and what came of it.</p>`}
      <//>
    </div>
  `;
}
