// Where a version came from and where it went, as a picture. The screen of a job shows it, too.

import { html } from '../../vendor/preact.js';
import { path } from '../../core/api.js';
import { capitalized } from '../../core/format.js';
import { hasEnded } from '../../core/job.js';
import { useGet } from '../../core/live.js';
import { assetHref, jobHref, serviceHref } from '../../core/route.js';
import { Section } from '../../ui/basics.js';
import { Graph } from '../../ui/graph.js';
import { Icon } from '../../ui/icons.js';
import { jobGraph } from './lineage-layout.js';

function linkOf({ type, project, name, label, id }) {
  if (type === 'job') return jobHref(id);
  return type === 'service'
    ? serviceHref(name)
    : label && label !== 'mlflow' && assetHref({ kind: type, project, name }, label);
}

const describe = (box) => ({
  icon: html`<span class="state"><${Icon} name=${box.type === 'job' ? 'play' : box.type} /></span>`,
  caption: box.type !== 'more' && [capitalized(box.type), box.label, box.user && `of ${box.user}`].join(' '),
  href: box.isCurrent ? undefined : linkOf(box),
  title: box.name,
  kind: box.isCurrent ? 'current' : box.type === 'more' && 'stopped',
});

export function Lineage({ graph }) {
  return graph.columns > 1 && html`<${Section} title="Lineage"><${Graph} ...${graph} describe=${describe} /><//>`;
}

export function JobLineage({ job }) {
  const { data } = useGet(path`/jobs/${job.id}/lineage`, hasEnded(job) ? 60_000 : 10_000);
  return data && html`<${Lineage} graph=${jobGraph(data)} />`;
}
