// Reads a Jupyter notebook of format 4 into texts and pictures. HTML and scripts are left out. Pure functions.

import { isObject } from '../../core/json.js';
import { parseLine } from './log-buffer.js';

const IMAGE_TYPES = ['image/png', 'image/jpeg', 'image/gif'];
const OUTPUT_LINES_MAX = 500;

const textOf = (lines, separator = '') =>
  [lines]
    .flat()
    .filter((line) => typeof line === 'string')
    .join(separator);
const objectsOf = (list) => (Array.isArray(list) ? list.filter(isObject) : []);

/** What a terminal would show, without colours. A long output keeps both ends. */
function printed(text) {
  const lines = text.trimEnd().split('\n');
  const excess = lines.length - OUTPUT_LINES_MAX;
  if (excess > 1) lines.splice(OUTPUT_LINES_MAX / 2, excess, `… ${excess} more lines`);
  return lines
    .map((line) =>
      parseLine(line)
        .spans.map((span) => span.text)
        .join(''),
    )
    .join('\n');
}

function outputOf({ output_type: type, text, data, traceback, ename, evalue }) {
  if (type === 'stream') return { text: printed(textOf(text)) };
  if (type === 'error')
    return { text: printed(textOf(traceback, '\n') || textOf([ename, evalue], ': ')), isError: true };
  const part = (mime) => textOf(data?.[mime]);
  const [image, svg, plain] = [IMAGE_TYPES.find(part), part('image/svg+xml'), printed(part('text/plain'))];
  if (image) return { image: `data:${image};base64,${part(image)}`, text: plain };
  // As the source of an image, SVG runs no script.
  if (svg) return { image: `data:image/svg+xml,${encodeURIComponent(svg.toWellFormed())}`, text: plain };
  return { markdown: part('text/markdown'), text: plain || 'This output is only in the file.' };
}

/** A progress bar is written in many outputs, of which each replaces the line of the last. */
function joinStreams(outputs) {
  const joined = [];
  for (const output of outputs) {
    const goesOn = [output, joined.at(-1)].every((it) => it?.output_type === 'stream' && it.name === output.name);
    joined.push(goesOn ? { ...output, text: textOf(joined.pop().text) + textOf(output.text) } : output);
  }
  return joined;
}

/** Papermill points to a failed cell with cells of HTML. */
function sourceOf({ source, metadata }) {
  const isPointer = textOf(metadata?.tags).includes('papermill-error-cell-tag');
  return isPointer ? `**${textOf(source).replace(/<[^<>]*>/g, '')}**` : textOf(source);
}

/** `null` if the text is no notebook. */
export function cellsOf(text) {
  let cells;
  try {
    ({ cells } = JSON.parse(text));
  } catch {
    return null;
  }
  if (!Array.isArray(cells)) return null;
  return objectsOf(cells).map((cell) => ({
    isMarkdown: cell.cell_type === 'markdown',
    number: Number.isInteger(cell.execution_count) ? cell.execution_count : null,
    source: sourceOf(cell).trimEnd(),
    outputs: joinStreams(objectsOf(cell.outputs)).map(outputOf),
  }));
}
