// The job table for one project or for all. The address holds its filters, order, groups, columns and charts.

import { html, useLayoutEffect, useState } from '../../vendor/preact.js';
import { search } from '../../core/api.js';
import { count, plural } from '../../core/format.js';
import { keyOf } from '../../core/groups.js';
import { allOf, idFilter, kindOf } from '../../core/job.js';
import { useKeys } from '../../core/keys.js';
import { useQuery } from '../../core/live.js';
import { go, jobHref, param, params, setParams, useTitle } from '../../core/route.js';
import { loadStyle } from '../../core/theme.js';
import { Button, Empty, ErrorNotice, Notice, PageHead, Pending, Segments, useSize } from '../../ui/basics.js';
import { NewJobButton } from '../../ui/job-actions.js';
import { act, Command, Menu } from '../../ui/overlays.js';
import { shellQuote } from '../job/command.js';
import { defaultColumns, layOut } from './columns.js';
import { clearFilters, Filters } from './filters.js';
import { useNeededWidths } from './measure.js';
import { describeJobs, exportGroups, exportJobs, tableQuery, useRows } from './rows.js';
import { SelectionBar, useSelection } from './selection.js';
import { JobTable } from './table.js';
import { ColumnChooser, GroupChooser, SavedViews } from './view-options.js';
import { wholeRows } from './whole-rows.js';

/** Number of lines that are rendered above and below the view. */
const OVERSCAN = 4;
const LAYOUTS = { '': 'Table', beside: 'Both', only: 'Charts' };

export default function AllJobs() {
  useTitle('Jobs');
  return html`
    <${PageHead} title="Jobs"><${SavedViews} /><${NewJobButton} /><//>
    <${Jobs} project="" />
  `;
}

export function Jobs({ project }) {
  const { archived, experiments, ...order } = tableQuery(project);
  const [scope, isGrouped] = [{ project, archived, experiments }, order.group_by.length > 0];
  const { data: all, error } = useDescription(scope);
  const { data: filtered } = useDescription(
    Boolean(order.filter) && !param('column') && { ...scope, filter: order.filter },
  );
  const listed = order.filter && filtered?.counts.total ? filtered : all;
  const viewport = useViewport(JSON.stringify(order));
  const selection = useSelection(JSON.stringify([scope, order.filter]));
  const { isClosed, toggle } = useClosedGroups();
  const layout = Object.hasOwn(LAYOUTS, param('charts')) ? param('charts') : '';

  const infos = all?.columns ?? [];
  const chosen = param('column')
    ? params('column')
    : defaultColumns(listed?.columns ?? [], viewport.width, {
        hasProject: project,
        hasBaseline: param('baseline'),
        isGrouped,
        sort: order.sort,
        flat: listed?.flat,
        variety: listed?.variety,
        total: listed?.counts.total,
      });
  const shown = chosen.filter((column) => column !== 'name');
  const request = {
    ...scope,
    ...order,
    columns: shown.filter((column) => !['field', 'curve'].includes(kindOf(column))),
  };
  const isHeld = viewport.isScrolled || selection.jobs.size > 0;
  const result = useRows(all && request, { ...viewport, isClosed, isHeld, newest: all?.rows[0]?.submitted ?? 0 });
  const baseline = useBaseline(request.columns);
  const needed = useNeededWidths(result.lines, baseline);
  const columns = layOut({
    shown,
    pinned: params('pin'),
    infos: [...(listed?.columns ?? []), ...infos],
    width: viewport.width,
    hasBaseline: baseline || isGrouped,
    isGrouped,
    needed,
  });
  const cursor = useCursor(result, viewport, selection);

  return html`
    <div class="toolbar row wrap">
      <${Filters} infos=${infos} />
      <div class="row wrap push">
        ${result.isLoaded && html`<${Count} result=${result} total=${order.filter && all.counts.total} />`}
        ${
          isGrouped &&
          layout !== 'only' &&
          html`
            <${Button} kind="quiet" onClick=${() => setParams({ closed: !param('closed') })}>
              ${param('closed') ? 'Open all' : 'Close all'}
            <//>
          `
        }
        <${GroupChooser} infos=${result.infos} />
        ${layout !== 'only' && html`<${ColumnChooser} infos=${infos} shown=${shown} />`}
        <${Export} result=${result} shown=${request.columns} />
        <${Segments}
          label="Layout"
          options=${Object.entries(LAYOUTS)}
          value=${layout}
          onChange=${(charts) => setParams({ charts })}
        />
      </div>
    </div>
    <${ErrorNotice} error=${error ?? result.error} />
    ${all?.is_partial && html`<${Notice}>There are too many jobs for one table. The oldest are left out.<//>`}
    <div class="table-and-charts" data-layout=${layout}>
      <div class="job-scroller" ref=${viewport.ref} onScroll=${viewport.onScroll} aria-busy=${result.isStale}>
        ${
          result.total > 0 &&
          html`<${JobTable} ...${{ result, columns, baseline, selection, cursor, isClosed, toggle }} />`
        }
        ${result.isLoaded && !result.total && html`<${NoJobs} request=${request} total=${all.counts.total} />`}
        ${!result.isLoaded && !error && !result.error && html`<${Pending} />`}
      </div>
      ${layout && html`<section class="table-charts" aria-label="Charts"><${Charts} project=${project} /></section>`}
    </div>
    ${selection.jobs.size > 0 && html`<${SelectionBar} ...${{ selection, result }} shown=${request.columns} />`}
  `;
}

const useDescription = (scope) =>
  useQuery(scope, (signal) => describeJobs(scope, signal), { every: ({ counts }) => (counts.running ? 8000 : 60_000) });

function Export({ result, shown }) {
  const button = { icon: 'download', label: 'Export as CSV', disabled: !result.total };
  const jobs = () => act(async () => exportJobs(await wholeRows(result.loadAll, shown)));
  if (!result.groups.length) return html`<${Button} ...${button} onClick=${jobs} />`;
  return html`
    <${Menu} ...${button}>
      <${Button} onClick=${jobs}>All jobs<//>
      <${Button} onClick=${() => act(() => exportGroups(result))}>Means of the groups<//>
    <//>
  `;
}

/** The first view of the table does not wait for the code of the charts. */
function Charts({ project }) {
  const { data, error } = useQuery('charts', () => Promise.all([import('./charts.js'), loadStyle('charts')]));
  return data ? html`<${data[0].default} project=${project} />` : html`<${Pending} error=${error} />`;
}

/** The address says whether groups start closed. A click turns one group around. */
function useClosedGroups() {
  const [turned, setTurned] = useState(new Set());
  useLayoutEffect(() => setTurned((old) => (old.size ? new Set() : old)), [param('closed'), String(params('group'))]);
  return {
    isClosed: (group) => Boolean(param('closed')) !== turned.has(keyOf(group.values)),
    toggle: (group) => setTurned(turned.symmetricDifference(new Set([keyOf(group.values)]))),
  };
}

/** Follows the size and the scroll position of the table. It returns to the top when `order` changes. */
function useViewport(order) {
  const [ref, { width, height }] = useSize();
  const [first, setFirst] = useState(0);
  const rowHeight = parseFloat(getComputedStyle(document.documentElement).getPropertyValue('--row'));
  const onScroll = () => setFirst(Math.floor(ref.current.scrollTop / rowHeight));
  useLayoutEffect(() => {
    ref.current.scrollTop = 0;
    setFirst(0);
  }, [order]);
  function reveal(line) {
    const [element, top] = [ref.current, line * rowHeight];
    // The head of the table and the selection bar cover about five lines.
    element.scrollTop = Math.min(top, Math.max(element.scrollTop, top - height + 6 * rowHeight));
    onScroll();
  }
  const [from, to] = [Math.max(0, first - OVERSCAN), first + Math.ceil(height / rowHeight) + OVERSCAN];
  return { ref, width, first, from, to, isScrolled: first > 0, onScroll, reveal };
}

/** The line that the keyboard has reached. */
function useCursor({ lines, length }, viewport, selection) {
  const [cursor, setCursor] = useState(-1);
  const line = lines.find(({ at }) => at === cursor);
  function move(step) {
    const next = line ? Math.max(0, Math.min(length - 1, cursor + step)) : viewport.first;
    document.activeElement.blur();
    setCursor(next);
    viewport.reveal(next);
  }
  useKeys({
    j: () => move(1),
    k: () => move(-1),
    x: line?.job && (() => selection.set([line.job], !selection.jobs.has(line.job.id))),
    Enter: line?.job && (() => go(jobHref(line.job.id))),
  });
  return cursor;
}

function useBaseline(columns) {
  const id = param('baseline');
  const load = (signal) => search({ filter: idFilter([id]), archived: true, experiments: true, columns }, signal);
  return useQuery(id && [id, columns], load, { every: 30_000 }).data?.rows[0];
}

function Count({ result, total }) {
  const text = total ? `${count(result.total)} of ${plural(total, 'job')}` : plural(result.total, 'job');
  return html`
    ${
      result.newCount > 0 &&
      html`<button class="link" onClick=${result.showNew}>Show ${plural(result.newCount, 'new job')}</button>`
    }
    <span class="muted" role="status">${text}</span>
  `;
}

function NoJobs({ request, total }) {
  const [others, last] = [params('filter').slice(0, -1), params('filter').at(-1)];
  const wider = { ...request, filter: allOf([param('q'), ...others]), limit: 1 };
  const found = useQuery(last && wider, (signal) => search(wider, signal)).data?.counts.total;
  if (!request.filter) {
    return html`
      <${Empty} title="There are no jobs yet">
        <p>Each job appears here with its parameters and metrics.</p>
        <${Command}
          text="fnode submit ${request.project ? `--project ${shellQuote(request.project)} ` : ''}-- python3 train.py"
        />
      <//>
    `;
  }
  return html`
    <${Empty} title="No job matches">
      <p>Without ${found ? `“${last}”` : 'filters'}, the table has ${plural(found || total, 'job')}.</p>
      <div class="row">
        ${found > 0 && html`<${Button} onClick=${() => setParams({ filter: others })}>Remove this filter<//>`}
        <${Button} onClick=${clearFilters}>Show all jobs<//>
      </div>
    <//>
  `;
}
