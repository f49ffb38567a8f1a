// Opens the tools of a workspace. Their address works once, so a link leads to a screen that asks the node for one.

import { html, useEffect } from '../../vendor/preact.js';
import { maySubmit, path, send, session } from '../../core/api.js';
import { useQuery } from '../../core/live.js';
import { useTitle, workspaceHref } from '../../core/route.js';
import { Button, Empty, Pending } from '../../ui/basics.js';

const TITLES = new Map(
  Object.entries({ jupyter: 'JupyterLab', code: 'code-server', terminal: 'Terminal', tensorboard: 'TensorBoard' }),
);

export const toolTitle = (tool) => TITLES.get(tool) ?? tool;
export const isMine = ({ user }) => maySubmit() && user === session.value.user;
export const mayOpen = (workspace) => workspace.state === 'running' && isMine(workspace);

/** Without a `tool`, it opens the first one. */
export function OpenButton({ workspace, tool = '', kind, children = 'Open' }) {
  const address = workspaceHref(workspace.name) + path`/open/${tool}`;
  return html`<${Button} href=${address} target="_blank" rel="noopener" kind=${kind}>${children}<//>`;
}

export function Opening({ name, tool = '' }) {
  useTitle(name);
  const load = (signal) => send('POST', path`/workspaces/${name}/links`, { tool }, signal);
  const { data, error } = useQuery([name, tool], load);
  useEffect(() => {
    // An SSH tunnel to loopback may have another port than the node.
    const port = location.protocol === 'http:' && { port: location.port };
    if (data) location.replace(Object.assign(new URL(data.url), port));
  }, [data]);
  if (!error) return html`<${Pending} />`;
  return html`
    <${Empty} title="${name} cannot be opened">
      <p>${error.message}</p>
      <${Button} href=${workspaceHref(name)}>Show the workspace<//>
    <//>
  `;
}
