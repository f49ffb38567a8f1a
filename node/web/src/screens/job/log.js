// The log of a job. It follows the end, or shows the part around the byte `at` of the address. The node does searches.

import { html, useLayoutEffect, useMemo, useRef, useState } from '../../vendor/preact.js';
import { API, get, path, readBytes } from '../../core/api.js';
import { bytes, plural } from '../../core/format.js';
import { hasEnded, mainAttempt } from '../../core/job.js';
import { useQuery } from '../../core/live.js';
import { hrefWith, param, setParams } from '../../core/route.js';
import { Button, classes, ErrorNotice, SearchInput, Section } from '../../ui/basics.js';
import { LINES_MAX, LogBuffer, parseLine } from './log-buffer.js';
import { RankChooser, ranksOf } from './ranks.js';

const TAIL_LINES = 500;
const LINE_MARKS_MAX = 20;
/** The largest tail that the node sends. */
const TAIL_BYTES_MAX = 16 << 20;
/** If more has been written since the last request, the page skips to the end. */
const CATCH_UP_BYTES = 512 << 10;
/** Number of bytes before and after a position. */
const CONTEXT_BYTES = 32 << 10;

/** Returns a function that reads what is new at the end of a log. */
function follower(url) {
  let buffer, attempt;
  return async (signal) => {
    let read = buffer && (await readBytes(`${url}&offset=${buffer.end}`, CATCH_UP_BYTES, signal));
    if (!read || read.isCut || read.headers.get('fnode-attempt') !== attempt) {
      read = await readBytes(`${url}&tail=${TAIL_LINES}`, TAIL_BYTES_MAX, signal);
      signal.throwIfAborted();
      [buffer, attempt] = [new LogBuffer(Number(read.headers.get('fnode-offset'))), read.headers.get('fnode-attempt')];
    }
    signal.throwIfAborted();
    buffer.push(read.bytes);
    return { url, lines: buffer.lines, start: buffer.start, end: buffer.end };
  };
}

async function readAround(url, at, signal, context = CONTEXT_BYTES) {
  const buffer = new LogBuffer(Math.max(0, at - context));
  const { bytes, isCut } = await readBytes(`${url}&offset=${buffer.start}`, 2 * context, signal);
  buffer.push(bytes);
  const { lines, start, end } = buffer;
  if (lines.length >= LINES_MAX) return readAround(url, at, signal, context / 4);
  const target = lines.findLast((line) => line.offset <= at);
  const isPartial = (line) => (start > 0 && line === lines[0]) || (isCut && line === lines.at(-1));
  return {
    url,
    lines: lines.filter((line) => line === target || !isPartial(line)),
    start,
    end,
    hasMore: isCut,
    target,
  };
}

export function Log({ job, isTall }) {
  const [attempt, at, text] = [param('attempt'), param('at'), param('find')];
  const url = path`/jobs/${job.id}/log?attempt=${attempt}`;
  const follow = useMemo(() => follower(url), [url]);
  const load = at ? (signal) => readAround(url, Number(at), signal) : follow;
  const { data, error } = useQuery([url, at], load, { every: !at && !hasEnded(job) && 1000 });
  const [wraps, setWraps] = useState(false);
  const size = mainAttempt(job)?.log_bytes;
  const ranks =
    job.attempts.map(ranksOf).find((all) => all.some(({ id }) => id === attempt)) ?? ranksOf(mainAttempt(job));
  const choose = ({ id }) => setParams({ attempt: id === mainAttempt(job).id ? '' : id, at: '' });
  const actions = html`
    <${RankChooser} ranks=${ranks} value=${ranks.find(({ id }) => id === attempt)?.rank ?? 0} onChange=${choose} />
    <${SearchInput}
      label="Search the whole log"
      delay=${300}
      value=${text}
      onChange=${(find) => setParams({ find }, { replace: true })}
    />
    <${Button} kind="quiet" icon="wrap" label="Wrap lines" aria-pressed=${wraps} onClick=${() => setWraps(!wraps)} />
    <${Button} kind="quiet" icon="download" label="Download the log" href=${API + url} download="job.log" />
  `;
  return html`
    <${Section} title="Log" note=${attempt ? attemptName(job, attempt) : size > 0 && bytes(size)} ...${{ actions }}>
      <${ErrorNotice} error=${error} />
      ${text && html`<${Matches} key=${attempt + text} ...${{ job, attempt, text }} />`}
      <${Lines}
        key=${url}
        log=${data?.url === url ? data : undefined}
        text=${text}
        look=${classes(wraps && 'wraps', isTall && 'tall', !hasEnded(job) && 'growing')}
      />
    <//>
  `;
}

function Lines({ log, text, look }) {
  const ref = useRef();
  // The log as it was when the user scrolled up. Its lines stay in place until the user returns to the end.
  const [paused, setPaused] = useState(null);
  const at = param('at');
  const { lines = [], start, end, hasMore, target } = (at ? log : (paused ?? log)) ?? {};
  useLayoutEffect(() => {
    const [box, line] = [ref.current, ref.current.querySelector('.target')];
    if (line) box.scrollTop = line.offsetTop - box.clientHeight / 2;
    else if (!paused) box.scrollTop = box.scrollHeight;
  }, [end, target, paused, look]);
  function onScroll({ target: box }) {
    const isAtEnd = box.scrollHeight - box.scrollTop - box.clientHeight < 8;
    if (!log?.target) setPaused(isAtEnd ? null : (paused ?? log));
  }
  function jump() {
    setPaused(null);
    setParams({ at: '' });
  }
  const rows = useMemo(
    () =>
      lines.map(
        (line) => html`
          <div key=${line.offset} class=${classes(line === target && 'target')}>${renderSpans(line.spans, text)}</div>
        `,
      ),
    [start, end, target, text],
  );
  const unseen = paused && !at ? log.lines.filter((line) => line.offset >= end).length : 0;
  return html`
    <div class="log-frame">
      <div class="log mono ${look}" ref=${ref} onScroll=${onScroll} role="log" aria-live="off" tabindex="0">
        ${
          start > 0 &&
          html`
            <p>
              <a class="link" href=${hrefWith({ at: start })}>Show earlier lines</a>
              ${' · '}
              <a class="link" href=${hrefWith({ at: 0 })}>Go to the start</a>
            </p>
          `
        }
        ${rows} ${log && !lines.length && html`<p class="faint">The log is empty.</p>`}
        ${hasMore && html`<p><a class="link" href=${hrefWith({ at: end })}>Show later lines</a></p>`}
      </div>
      ${
        (paused || at) &&
        html`
          <${Button} kind="primary small" icon="down" onClick=${jump}>
            Jump to the end${unseen > 0 && `, ${plural(unseen, 'new line')}`}
          <//>
        `
      }
    </div>
  `;
}

function renderSpans(spans, wanted) {
  const pattern = wanted && new RegExp(`(${wanted.replace(/\W/g, '\\$&')})`, 'i');
  let marks = 0;
  const marked = (part, at) => (at % 2 && marks++ < LINE_MARKS_MAX ? html`<mark>${part}</mark>` : part);
  return spans.map(({ text, color, isBold }) => {
    const parts = pattern ? text.split(pattern).map(marked) : text;
    return color || isBold ? html`<${isBold ? 'b' : 'span'} class=${color && `ansi-${color}`}>${parts}<//>` : parts;
  });
}

function attemptName(job, id) {
  const first = job.attempts.find(({ ranks }) => ranks?.some((rank) => rank.id === id));
  return first ? `attempt ${first.id}, rank ${first.ranks.find((rank) => rank.id === id).rank}` : `attempt ${id}`;
}

function Matches({ job, attempt, text }) {
  const [offset, setOffset] = useState(0);
  const url = path`/jobs/${job.id}/log/search?attempt=${attempt}&text=${text}&offset=${offset}`;
  const { data, error } = useQuery(url, (signal) => get(url, signal));
  if (!data || error) return html`<${ErrorNotice} error=${error} />`;
  return html`
    <p class="hint row">
      ${plural(data.matches.length, 'matching line')}
      ${
        data.next_offset !== null &&
        html`<button class="link" onClick=${() => setOffset(data.next_offset)}>Search further</button>`
      }
    </p>
    <div class="matches mono">
      ${data.matches.map(
        (match) => html`
          <a class="cut" href=${hrefWith({ at: match.offset })}>${renderSpans(parseLine(match.text).spans, text)}</a>
        `,
      )}
    </div>
  `;
}
