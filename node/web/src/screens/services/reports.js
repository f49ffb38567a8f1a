// The reports of data contracts. Each is an artifact of a job that has the tag `monitors` with the name of the service.

import { html } from '../../vendor/preact.js';
import { get, path, search } from '../../core/api.js';
import { plural, sentence } from '../../core/format.js';
import { quote } from '../../core/job.js';
import { useGet, useQuery } from '../../core/live.js';
import { jobHref, param, setParams } from '../../core/route.js';
import { ErrorNotice, Section, Select, Table } from '../../ui/basics.js';
import { StateIcon } from '../../ui/icons.js';

const FOLDER = 'data-contracts/';
const [JOBS_MAX, REPORTS_MAX, CHECKS_MAX] = [10, 100, 50];

/** The newest first. */
async function listReports(service, signal) {
  const filter = `tag:data-contract and tag:monitors = ${quote(service)}`;
  const { rows } = await search({ filter, columns: [], limit: JOBS_MAX }, signal);
  const jobs = await Promise.all(rows.map(({ id }) => get(path`/jobs/${id}`, signal)));
  const reportsOf = ({ id, artifacts }) =>
    (artifacts ?? [])
      .filter(({ key }) => key?.startsWith(FOLDER))
      .map(({ key, filename }) => ({ job: id, filename, title: key.slice(FOLDER.length).replace('/', ', ') }))
      .reverse();
  return jobs.flatMap(reportsOf).slice(0, REPORTS_MAX);
}

const check = ({ passed, test }) => html`
  <span class="row"><${StateIcon} state=${passed ? 'completed' : 'failed'} />${String(test).replaceAll('_', ' ')}</span>
`;
const COLUMNS = [
  ['Check', check],
  ['Column', ({ column }) => String(column ?? '')],
  ['Result', ({ detail, passed }) => sentence(String(detail || (passed ? 'passed' : 'failed'))), 'text'],
];

export function Reports({ service }) {
  const { data: reports = [] } = useQuery(service, (signal) => listReports(service, signal), { every: 60_000 });
  const idOf = ({ job, filename }) => `${job}/${filename}`;
  const chosen = reports.find((report) => idOf(report) === param('report')) ?? reports[0];
  const { data, error } = useGet(chosen && path`/jobs/${chosen.job}/artifacts/${chosen.filename}`);
  if (!chosen) return null;
  const checks = Array.isArray(data?.checks) ? data.checks.filter(Boolean) : [];
  const failed = checks.filter(({ passed }) => !passed);
  const note = failed.length
    ? `${failed.length} of ${checks.length} checks failed`
    : `${plural(checks.length, 'check')} passed`;
  const actions = html`
    <a class="link" href=${jobHref(chosen.job, { tab: 'files', file: `artifacts/${chosen.filename}` })}>Whole report</a>
    <${Select}
      label="Report"
      options=${reports.map((report) => [idOf(report), report.title])}
      value=${idOf(chosen)}
      onChange=${(report) => setParams({ report })}
    />
  `;
  return html`
    <${Section} title="Data contracts" note=${data && note} actions=${actions}>
      <${ErrorNotice} error=${error} />
      ${failed.length > 0 && html`<${Table} columns=${COLUMNS} rows=${failed.slice(0, CHECKS_MAX)} />`}
    <//>
  `;
}
