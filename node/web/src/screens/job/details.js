// The tab with what is needed to repeat a job: its attempts, its submission, its machine and its packages.

import { html } from '../../vendor/preact.js';
import { bytes, duration, exactTime } from '../../core/format.js';
import { hasProcess, mainAttempt, packagesOf } from '../../core/job.js';
import { jobHref } from '../../core/route.js';
import { Facts, Section, Table, Time } from '../../ui/basics.js';
import { Command } from '../../ui/overlays.js';
import { requirements } from './command.js';

export function Details({ job }) {
  const [machine, packages] = [mainAttempt(job)?.runtime_info, packagesOf(job)];
  return html`
    <div class="columns">
      <div class="sections">
        ${job.attempts.length > 0 && html`<${Attempts} job=${job} />`}
        <${Section} title="Command" note="submits the same job from your directory">
          <${Command} text=${job.submit_command} />
        <//>
        <${Section} title="Record"><${Facts} facts=${recordFacts(job)} /><//>
      </div>
      <aside class="sections">
        ${machine && html`<${Section} title="Machine"><${Facts} facts=${machineFacts(machine)} /><//>`}
        <${Section} title="Packages" note=${packages.length || 'none recorded'}>
          <${Facts} facts=${packages.map(([name, version = '?']) => [name, version])} limit=${10} />
        <//>
      </aside>
    </div>
  `;
}

function Attempts({ job }) {
  const columns = [
    ['Attempt', ({ id, rank }) => (rank ? `rank ${rank}` : id)],
    ['Node', ({ node }) => node.name],
    ['Result', ({ ending }) => html`<span title=${ending?.text}>${ending?.text ?? 'running'}</span>`, 'grow'],
    ['Started', (attempt) => html`<${Time} at=${attempt.started_unix_ms} />`, 'number wide'],
    ['Duration', ({ started_unix_ms: from, ended_unix_ms: to }) => from && to && duration(to - from), 'number wide'],
    ['Peak memory', ({ memory_max_bytes: peak }) => peak > 0 && bytes(peak), 'number wide'],
    ['', ({ id }) => html`<a class="link" href=${jobHref(job.id, { tab: 'log', attempt: id })}>Log</a>`, 'number'],
  ];
  const rows = job.attempts.flatMap((attempt) => [attempt, ...(attempt.ranks ?? [])]);
  return html`<${Section} title="Attempts"><${Table} columns=${columns} rows=${rows} /><//>`;
}

function recordFacts(job) {
  const { checkout, checkpoint, archive } = job;
  return Object.entries({
    Id: html`<code>${job.id}</code>`,
    Submitted: exactTime(job.submitted_unix_ms),
    Requires: hasProcess(job) && requirements(job),
    Image: job.image && html`<code>${job.image}</code>`,
    Commit: checkout && html`<code>${checkout.commit}</code>`,
    Branch: checkout?.branch,
    Remote: checkout?.remote,
    Environment: job.environment?.path,
    Checkpoint: checkpoint && `${bytes(checkpoint.total_bytes)}, saved ${exactTime(checkpoint.saved_unix_ms)}`,
    Resumes: job.resumes && html`<a class="link" href=${jobHref(job.resumes)}>${job.resumes}</a>`,
    'Files are on': job.held_by && (job.held_by.join(', ') || 'no reachable node'),
    Archive: archive && [archive.place, archive.pending && 'not uploaded yet', archive.why].filter(Boolean).join(', '),
    Coordinator: job.coordinator?.name,
  });
}

function machineFacts(machine) {
  return Object.entries({
    Host: machine.hostname,
    System: machine.os,
    Kernel: machine.kernel,
    Processor: machine.cpu,
    Threads: machine.cpu_threads,
    Memory: machine.memory_bytes && bytes(machine.memory_bytes),
    GPUs: machine.gpus?.map((gpu) => gpu.name).join(', '),
    Driver: machine.gpus?.[0]?.driver,
    Python: machine.python,
    fnode: machine.fnode,
  });
}
