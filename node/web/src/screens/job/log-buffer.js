// Turns the bytes of a log into lines as a terminal would show them: with colours, and a progress bar as one line.
// It does no I/O and keeps a bounded number of lines.

export const LINES_MAX = 3000;
const LINE_BYTES_MAX = 8192;
/** Maximum size of all lines in characters. The browser needs about as long for a span as for `SPAN_SIZE` of them. */
const [SIZE_MAX, SPAN_SIZE] = [256 << 10, 16];
const [NEWLINE, RETURN] = [10, 13];
const COLORS = ['grey', 'red', 'green', 'yellow', 'blue', 'magenta', 'cyan', ''];
/** A control sequence (ECMA-48, 5.4), a command for the terminal, a control character, or text. */
const TOKEN = /\x1b\[([0-?]*)[ -/]*([@-~]|$)|\x1b\][^\x07\x1b]*|\x1b\(?.?|[\0-\x08\n-\x1f]|([^\0-\x08\n-\x1f]+)/g;

const decoder = new TextDecoder();

function restyled(style, parameters) {
  const codes = parameters.split(';').map(Number);
  let { color, isBold } = style;
  while (codes.length) {
    const code = codes.shift();
    if (code === 0) [color, isBold] = ['', false];
    else if (code === 1 || code === 22) isBold = code === 1;
    else if (code === 38 || code === 48) {
      // Only the 16 basic colours have tokens that are readable in both themes.
      const [mode, index] = codes.splice(0, codes[0] === 5 ? 2 : 4);
      if (code === 38) color = mode === 5 && index < 16 ? COLORS[index % 8] : '';
    } else if ([3, 9].includes(Math.floor(code / 10))) color = COLORS[code % 10];
  }
  return { color, isBold };
}

/** Returns the `spans` of a line, the `style` at its end, and how many lines it moves the cursor `up`. */
export function parseLine(line, style = {}) {
  let [spans, up, isAtStart] = [[], 0, false];
  for (const [token, parameters, command, text] of line.matchAll(TOKEN)) {
    if (command === 'm') style = restyled(style, parameters);
    else if (command === 'A') up += Number(parameters) || 1;
    else if (token === '\r' || command === 'G') isAtStart = true;
    else if (text) {
      if (isAtStart) [spans, isAtStart] = [[], false];
      spans.push({ text, ...style });
    }
  }
  return { spans, style, up };
}

export class LogBuffer {
  #lines = [];
  #style = {};
  /** The bytes of the unfinished last line, and where that line begins. */
  #pending = new Uint8Array();
  #lineStart;

  /** `offset` is the position of the first byte in the log. */
  constructor(offset) {
    this.start = this.end = this.#lineStart = offset;
  }

  push(bytes) {
    let rest = new Uint8Array(this.#pending.length + bytes.length);
    rest.set(this.#pending);
    rest.set(bytes, this.#pending.length);
    this.end += bytes.length;
    for (;;) {
      const length = rest.subarray(0, LINE_BYTES_MAX).indexOf(NEWLINE) + 1;
      if (!length && rest.length < LINE_BYTES_MAX) break;
      // A long line is either a progress bar, whose old states are dropped, or it is split.
      const overwritten = length ? 0 : rest.lastIndexOf(RETURN, LINE_BYTES_MAX - 2);
      const taken = rest.subarray(0, overwritten > 0 ? overwritten : length || LINE_BYTES_MAX);
      rest = rest.subarray(taken.length);
      if (overwritten <= 0) this.#finishLine(taken, this.end - rest.length);
    }
    this.#pending = rest.slice();
    this.#dropOldLines();
  }

  #dropOldLines() {
    let size = 0;
    const lastDropped = this.#lines.findLastIndex(({ spans }, at) => {
      for (const span of spans) size += span.text.length + SPAN_SIZE;
      return size > SIZE_MAX || this.#lines.length - at > LINES_MAX;
    });
    if (this.#lines.splice(0, lastDropped + 1).length) this.start = this.#lines[0].offset;
  }

  #finishLine(bytes, nextStart) {
    const { spans, style, up } = parseLine(decoder.decode(bytes), this.#style);
    const [replaced] = up > 0 ? this.#lines.splice(-up) : [];
    this.#lines.push({ offset: replaced?.offset ?? this.#lineStart, spans });
    [this.#style, this.#lineStart] = [style, nextStart];
  }

  /** All lines as `{ offset, spans }`. */
  get lines() {
    const { spans } = parseLine(new TextDecoder().decode(this.#pending, { stream: true }), this.#style);
    return this.#lines.concat(spans.length ? { offset: this.#lineStart, spans } : []);
  }
}
