// The files of a version. The node filters them by a pattern, and sends one page at a time.

import { html } from '../../vendor/preact.js';
import { API, path } from '../../core/api.js';
import { bytes, count, plural } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { hrefWith, param, setParams } from '../../core/route.js';
import { Button, ErrorNotice, Pending, SearchInput, Section, Table } from '../../ui/basics.js';
import { Preview } from '../job/preview.js';

const PAGE = 100;

export function Files({ url, version }) {
  const [pattern, after] = [param('pattern'), param('after')];
  const { data, error } = useGet(url + path`/files?limit=${PAGE + 1}&pattern=${pattern}&after=${after}`);
  const files = data?.files.slice(0, PAGE) ?? [];
  const urlOf = (file) => url + path`/files/${file.path}`;
  const find = (pattern) => setParams({ pattern, after: '', file: '' }, { replace: true });
  const chosen = files.find((file) => file.hash && file.path === param('file'));
  const name = ({ path, hash }) =>
    hash ? html`<a href=${hrefWith({ file: path })} aria-current=${path === chosen?.path}>${path}</a>` : path;
  const download = (file) =>
    file.hash &&
    html`
      <${Button}
        icon="download"
        kind="quiet small"
        label="Download ${file.path}"
        href=${API + urlOf(file)}
        download=${file.path.split('/').at(-1)}
      />
    `;
  const columns = [
    ['Path', name, 'grow'],
    ['Size', (file) => file.hash && bytes(file.size_bytes), 'number muted'],
    ['', download, 'number'],
  ];
  const next = hrefWith({ after: files.at(-1)?.path });
  const actions = html`
    ${after && html`<a class="link" href=${hrefWith({ after: '' })}>First ${PAGE}</a>`}
    ${data?.files.length > PAGE && html`<a class="link" href=${next}>Next ${PAGE}</a>`}
    ${
      (version.files > 1 || pattern) &&
      html`<${SearchInput}
        label="Pattern"
        placeholder="train/**/*.png"
        value=${pattern}
        delay=${200}
        onChange=${find}
      />`
    }
  `;
  const table = html`<div class="choices files" key=${after}><${Table} columns=${columns} rows=${files} /></div>`;
  const note = data && pattern ? `${count(data.total)} of ${plural(version.files, 'file')}` : count(version.files);
  return html`
    <${Section} title="Files" note=${note} actions=${actions}>
      ${data ? html`<${ErrorNotice} error=${error} />` : html`<${Pending} error=${error} />`}
      ${files.length > 0 && table}
      ${
        data?.total === 0 &&
        html`<p class="hint">
          No path matches. <code>*</code> stays in one directory, and <code>**</code> covers all.
        </p>`
      }
    <//>
    ${chosen && html`<${FilePreview} key=${chosen.hash} file=${chosen} url=${urlOf(chosen)} />`}
  `;
}

function FilePreview({ file, url }) {
  const close = html`<${Button} icon="close" kind="quiet" label="Close the preview" href=${hrefWith({ file: '' })} />`;
  return html`
    <${Section} title=${file.path} note=${bytes(file.size_bytes)} actions=${close}>
      <div class="preview">
        <${Preview} name=${file.path} url=${url} size=${file.size_bytes} content=${file.hash} />
      </div>
    <//>
  `;
}
