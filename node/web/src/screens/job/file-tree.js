// The files of a job as a tree. Only open folders are rendered, so it stays fast with 100,000 files.

import { html, useState } from '../../vendor/preact.js';
import { bytes, count, plural } from '../../core/format.js';
import { hrefWith } from '../../core/route.js';
import { Button } from '../../ui/basics.js';
import { shownName } from './image-series.js';
import { entriesOf } from './tree.js';

const ENTRIES_STEP = 100;
/** With at most this many files, all folders are open at first. */
const OPEN_MAX = 20;

/** `isOpen` opens all folders, as for the results of a search. */
export function FileTree({ files, current, path = '', isOpen = files.length <= OPEN_MAX }) {
  const [limit, setLimit] = useState(ENTRIES_STEP);
  const entries = entriesOf(files, path);
  const hasCurrent = ({ file, files }) => file === current || files?.includes(current);
  const shown = entries.filter((entry, at) => at < limit || hasCurrent(entry));
  const render = ({ file, name, ...folder }) =>
    file
      ? html`
          <${Button} key=${file.id} icon="file" href=${hrefWith({ file: file.id })} aria-current=${file === current}>
            <span class="cut" title=${file.name}>${shownName(name)}</span>
            <small class="push">${bytes(file.size)}</small>
          <//>
        `
      : html`<${Folder} key=${folder.path} ...${{ ...folder, name, current, isOpen }} />`;
  const left = count(entries.length - shown.length);
  const more = html`<${Button} class="button link" onClick=${() => setLimit(2 * limit)}>Show more (${left} left)<//>`;
  return html` ${shown.map(render)} ${shown.length < entries.length && more} `;
}

function Folder({ name, path, files, size, current, isOpen }) {
  const [choice, setChoice] = useState(null);
  const [hadCurrent, setHadCurrent] = useState(false);
  // A folder stays open when a file elsewhere is chosen, so that nothing moves under the pointer.
  if (!hadCurrent && files.includes(current)) setHadCurrent(true);
  const isExpanded = choice ?? (isOpen || hadCurrent || files.includes(current));
  return html`
    <${Button}
      icon=${isExpanded ? 'open' : 'right'}
      aria-expanded=${isExpanded}
      onClick=${() => setChoice(!isExpanded)}
    >
      <span class="cut" title=${path}>${name}</span>
      <small class="push">${plural(files.length, 'file')}, ${bytes(size)}</small>
    <//>
    ${isExpanded && html`<div class="menu folder"><${FileTree} ...${{ files, current, path, isOpen }} /></div>`}
  `;
}
