// Shows the cells of a Jupyter notebook with their outputs. `preview.js` loads this module when it needs it.

import { html } from '../../vendor/preact.js';
import { Markdown } from '../projects/markdown.js';
import { cellsOf } from './notebook-cells.js';

function Output({ image, markdown, text, isError }) {
  if (image) return html`<img src=${image} alt=${text || 'Output of the cell'} />`;
  if (markdown) return html`<${Markdown} text=${markdown} />`;
  return html`<pre class=${isError ? 'worse' : undefined}>${text}</pre>`;
}

const Cell = ({ isMarkdown, number, source, outputs }) => html`
  <code class="faint">${number !== null && `[${number}]`}</code>
  <div>
    ${isMarkdown ? html`<${Markdown} text=${source} />` : html`<pre class="cell-source">${source}</pre>`}
    ${outputs.map((output) => html`<${Output} ...${output} />`)}
  </div>
`;

/** `null` if the text is no notebook. */
export function renderNotebook(text) {
  const cells = cellsOf(text);
  return cells && html`<div class="notebook">${cells.map((cell) => html`<${Cell} ...${cell} />`)}</div>`;
}
