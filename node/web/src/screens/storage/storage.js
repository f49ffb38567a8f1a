// Whether the stored files are safe, and who uses the space. It shows the same as `fnode storage`.

import { html } from '../../vendor/preact.js';
import { get, isAdmin, isOwner, send } from '../../core/api.js';
import { bytes, capitalized, count, plural, sentence, sum } from '../../core/format.js';
import { useGet } from '../../core/live.js';
import { useTitle } from '../../core/route.js';
import { Button, ErrorNotice, Facts, Notice, PageHead, Pending, Section, Table, Time } from '../../ui/basics.js';
import { List } from '../../ui/lists.js';
import { act, ask, Command, copy } from '../../ui/overlays.js';
import { ITEM_COLUMNS } from './at-risk.js';
import { amount, copies, headline, isChecking, lastCheck } from './model.js';
import { Deletion, SpaceByNode, SpaceByOwner } from './space.js';

/** With these risks, something cannot be read now. */
const LOSSES = ['no_copy', 'damaged_files', 'damaged_journal', 'disk_missing'];
const AMOUNT_COLUMNS = [
  ['Items', (row) => count(row.items), 'number'],
  ['Size', (row) => bytes(row.bytes), 'number'],
];

const interval = (report) =>
  isChecking(report) || report.repairs.some((it) => it.state === 'copying') ? 2000 : 15_000;
const countAgain = () => act(() => get('/storage/report?fresh=true'), 'Counted all copies');
const check = () => act(() => send('POST', '/storage/check'), 'The nodes check their files');

export default function Storage() {
  useTitle('Storage');
  const { data: report, error } = useGet('/storage/report', interval);
  if (!report) return html`<${Pending} error=${error} />`;
  const used = bytes(sum(report.nodes, (node) => node.used_bytes));
  const nodes = plural(report.nodes.filter((node) => node.has_reported).length, 'node');
  return html`
    <${PageHead}
      title=${headline(report)}
      lead="Each item should have ${copies(report.copies)}. The files take ${used} on ${nodes}."
    >
      <${Button} icon="again" onClick=${countAgain}>Count again<//>
      ${isOwner() && html`<${Button} kind="primary" onClick=${check}>Check now<//>`}
    <//>
    <${ErrorNotice} error=${error} />
    ${
      report.risks.length > 0 &&
      html`<div class="stack risks">${report.risks.map((risk) => html`<${Risk} ...${risk} />`)}</div>`
    }
    <div class="columns apart storage">
      <div class="sections">
        <${AtRisk} report=${report} />
        <${Damaged} nodes=${report.nodes} />
        <${SpaceByNode} nodes=${report.nodes} />
        <${SpaceByOwner} report=${report} />
      </div>
      <div class="sections">
        <${Copies} report=${report} />
        <${Repairs} repairs=${report.repairs} />
        <${CheckAndBackup} report=${report} />
        <${Deletion} />
      </div>
    </div>
  `;
}

/** The text may begin with the name of a node, and the remedy with a command. Both keep their spelling. */
function Risk({ kind, node, text, remedy }) {
  return html`
    <${Notice} kind=${LOSSES.includes(kind) ? 'failed' : 'warning'}>
      <b>${node && text.startsWith(node) ? `${text}.` : sentence(text)}</b>
      <p>${remedy.startsWith('fnode ') ? remedy : capitalized(remedy)}</p>
    <//>
  `;
}

function acceptLoss(lost) {
  ask({
    title: `Accept the loss of ${amount(lost)}?`,
    text: 'They then count as expired, and are neither repaired nor reported. First start the nodes that are away.',
    confirm: 'Accept the loss',
    isDangerous: true,
    run: () => send('POST', '/storage/accept-loss'),
  });
}

function AtRisk({ report: { at_risk: items, no_copy: lost, too_few: few } }) {
  if (!items.length) return null;
  const all = lost.items + few.items;
  const note = items.length < all ? `${count(items.length)} of ${count(all)}` : count(all);
  const columns = [
    ...ITEM_COLUMNS,
    ['Project', (item) => item.project, 'from-job muted wide'],
    ['User', (item) => item.user, 'from-job muted wide'],
  ];
  const actions =
    isAdmin() &&
    lost.items > 0 &&
    html`<${Button} kind="quiet small danger" onClick=${() => acceptLoss(lost)}>Accept the loss<//>`;
  return html`
    <${Section} title="At risk" note=${note} actions=${actions}
      ><${List} columns=${columns} rows=${items} step=${8}
    /><//>
  `;
}

function Damaged({ nodes }) {
  const files = nodes.flatMap((node) => node.damaged.map((file) => ({ ...file, node: node.name })));
  if (!files.length) return null;
  const salvage = (file) => copy(`fnode storage salvage ${file.id} --to salvaged`);
  const columns = [
    ['File', (file) => file.what || file.id, 'wrapped'],
    ['Size', (file) => bytes(file.bytes), 'number'],
    ['Node', (file) => file.node, 'from-job'],
    [
      '',
      (file) =>
        html`<${Button}
          icon="copy"
          label="Copy the command that fetches it"
          kind="quiet small"
          onClick=${() => salvage(file)}
        />`,
    ],
  ];
  return html`
    <${Section} title="Damaged files" note="fnode storage salvage fetches them as they are">
      <${List} columns=${columns} rows=${files} step=${8} />
    <//>
  `;
}

function Copies({ report }) {
  const rows = [
    { name: 'Enough copies', ...report.enough },
    { name: 'Too few copies', tone: 'attention', ...report.too_few },
    { name: 'No copy', tone: 'worse', ...report.no_copy },
    { name: 'Expired', ...report.expired },
  ];
  const state = ['State', (row) => html`<span class=${row.items ? row.tone : 'faint'}>${row.name}</span>`, 'wrapped'];
  return html`
    <${Section} title="Copies" note=${html`<${Time} at=${report.counted_unix_ms} />`}>
      <${Table} columns=${[state, ...AMOUNT_COLUMNS]} rows=${rows} />
    <//>
  `;
}

function Repairs({ repairs }) {
  const columns = [['State', (row) => capitalized(row.why), 'wrapped'], ...AMOUNT_COLUMNS];
  return repairs.length > 0 && html`<${Section} title="Repairs"><${Table} columns=${columns} rows=${repairs} /><//>`;
}

function CheckAndBackup({ report }) {
  const [backup, checked] = [report.last_backup, lastCheck(report)];
  const running = report.nodes.filter((node) => node.check.is_running);
  const read = bytes(sum(running, (node) => node.check.bytes));
  const facts = [
    ['Last check of all nodes', checked ? html`<${Time} at=${checked} />` : 'not yet'],
    ['Checking now', running.length > 0 && `${plural(running.length, 'node')}, ${read} so far`],
    ['Last backup', backup ? html`<${Time} at=${backup.unix_ms} />` : 'none'],
    ['Its place', backup?.place],
    ['Its name', backup?.name],
    ['It lacks', backup?.missing > 0 && html`<span class="worse">${plural(backup.missing, 'file')}</span>`],
  ];
  return html`
    <${Section} title="Check and backup">
      <${Facts} facts=${facts} />
      ${!backup && isAdmin() && html`<${Command} text="fnode backup /mnt/backups/lab" />`}
    <//>
  `;
}
