// The controls that shape the job table: its columns, its groups, and views that are saved in the cluster.

import { html, useRef, useState } from '../../vendor/preact.js';
import { get, maySubmit, path, send } from '../../core/api.js';
import { CONFIGURATION } from '../../core/groups.js';
import { kindOf, nameOf } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { hrefWith, params, setParams } from '../../core/route.js';
import { Button, Checkbox, ErrorNotice, SearchInput } from '../../ui/basics.js';
import { act, ask, Field, Menu, Popover } from '../../ui/overlays.js';
import { allColumns, KIND_TITLES, titleOf } from './columns.js';

const LISTED_MAX = 100;

const toggled = (list, item) => (list.includes(item) ? list.filter((other) => other !== item) : [...list, item]);
/** An empty list would mean the default columns. */
const setColumns = (columns) => setParams({ column: columns.length ? columns : 'name' });

export function GroupChooser({ infos }) {
  const chosen = params('group');
  const text = chosen.length > 2 ? `By ${chosen.length} columns` : `By ${chosen.map(nameOf).join(', ')}`;
  const content = () => html`<${GroupList} infos=${infos} />`;
  return html`<${Popover}
    text=${html`<span class="cut">${chosen.length ? text : 'Group'}</span>`}
    kind="group-chooser"
    content=${content}
  />`;
}

function GroupList({ infos }) {
  const [text, setText] = useState('');
  const chosen = params('group');
  // The chosen ones come first, but do not move while the list is open.
  const [first] = useState(chosen);
  const logged = infos.filter((info) => kindOf(info.name) !== 'metric').sort((one, other) => other.varies - one.varies);
  const all = new Set([...first, ...logged.map((info) => info.name), 'name', 'state', 'project', 'user', 'node']);
  const found = [...all].filter((name) => name.toLowerCase().includes(text.toLowerCase()));
  const setGroups = (group) => setParams({ group, hide: [], only: [], ...(!group.length && { closed: '' }) });
  const entry = (column) => html`
    <${Checkbox} key=${column} checked=${chosen.includes(column)} onChange=${() => setGroups(toggled(chosen, column))}>
      <span class="breakable">${titleOf(column)}</span>
      <small>${KIND_TITLES[kindOf(column)]}</small>
    <//>
  `;
  return html`
    <div class="stack">
      <${SearchInput} label="Find a column" value=${text} onChange=${setText} />
      <div class="row wrap">
        <${Button} onClick=${() => setGroups([CONFIGURATION])}>Average over seeds<//>
        <${Button} kind="quiet push" disabled=${!chosen.length} onClick=${() => setGroups([])}>No groups<//>
      </div>
      ${chosen.includes(CONFIGURATION) && html`<small>Only completed runs are shown, and each seed once.</small>`}
      ${found.slice(0, LISTED_MAX).map(entry)}
      ${found.length > LISTED_MAX && html`<small>Type to find ${found.length - LISTED_MAX} more.</small>`}
    </div>
  `;
}

export function ColumnChooser(props) {
  return html`<${Popover} icon="columns" text="Columns" content=${() => html`<${ColumnList} ...${props} />`} />`;
}

function ColumnList({ infos, shown }) {
  const [text, setText] = useState('');
  const dragged = useRef();
  const matches = (name) => `${name} ${titleOf(name)}`.toLowerCase().includes(text.toLowerCase());
  const found = [...new Set([...shown, ...allColumns(infos)])].filter(matches);
  const move = (column, to) => setColumns(shown.filter((other) => other !== column).toSpliced(to, 0, column));
  function entry(column) {
    const [at, title] = [shown.indexOf(column), titleOf(column)];
    return html`
      <div
        key=${column}
        class="column-entry"
        draggable=${at >= 0}
        onDragStart=${() => (dragged.current = column)}
        onDrop=${() => dragged.current && move(dragged.current, at)}
        onDragOver=${(event) => at >= 0 && event.preventDefault()}
      >
        <${Checkbox} checked=${at >= 0} onChange=${() => setColumns(toggled(shown, column))}>
          <span class="cut">${title}</span>
          <small>${KIND_TITLES[kindOf(column)]}</small>
        <//>
        ${
          at >= 0 &&
          html`
            <${Button}
              kind="quiet small"
              icon="up"
              label="Move ${title} left"
              disabled=${at === 0}
              onClick=${() => move(column, at - 1)}
            />
            <${Button}
              kind="quiet small"
              icon="down"
              label="Move ${title} right"
              disabled=${at === shown.length - 1}
              onClick=${() => move(column, at + 1)}
            />
            <${Button}
              kind="quiet small"
              icon="pin"
              label="Pin ${title}"
              aria-pressed=${params('pin').includes(column)}
              onClick=${() => setParams({ column: shown, pin: toggled(params('pin'), column) })}
            />
          `
        }
      </div>
    `;
  }
  return html`
    <div class="stack">
      <div class="row">
        <${SearchInput} label="Find a column" value=${text} onChange=${setText} />
        <${Button} kind="quiet push" onClick=${() => setParams({ column: [], pin: [] })}>Reset<//>
      </div>
      <div>${found.slice(0, LISTED_MAX).map(entry)}</div>
      ${found.length > LISTED_MAX && html`<small>Type to find ${found.length - LISTED_MAX} more.</small>`}
    </div>
  `;
}

export function SavedViews() {
  const { data, error } = useQuery('views', (signal) => get('/views', signal), { every: 30_000 });
  const [views, here] = [Object.entries(data?.views ?? {}), hrefWith({}).slice(1)];
  const put = (name, route) => send('POST', path`/views/${name}`, { route });
  const remove = (name, route) =>
    act(
      () => send('DELETE', path`/views/${name}`),
      `Removed ${name}`,
      () => put(name, route),
    );
  const save = () =>
    ask({
      title: 'Save this view',
      text: 'Everybody in the cluster can open it, with these filters, groups, columns and charts.',
      fields: html`<${Field} label="Name" name="name" required />`,
      confirm: 'Save',
      run: ({ name }) => put(name.trim(), here),
    });
  return html`
    <${Menu} icon="view" label="Views" text=${views.find(([, view]) => view.route === here)?.[0] ?? 'Views'}>
      <${ErrorNotice} error=${error} />
      ${views.map(
        ([name, { route }]) => html`
          <div class="row" key=${name}>
            <${Button} href="#${route}">${name}<//>
            ${
              maySubmit() &&
              html`
                <${Button}
                  kind="quiet small"
                  icon="trash"
                  label="Remove ${name}"
                  onClick=${() => remove(name, route)}
                />
              `
            }
          </div>
        `,
      )}
      ${!views.length && html`<p class="faint">No view is saved yet.</p>`}
      ${maySubmit() && html`<${Button} icon="plus" onClick=${save}>Save this view<//>`}
    <//>
  `;
}
