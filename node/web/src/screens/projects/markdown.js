// Renders Markdown as elements, never as HTML text. HTML in the source stays text, and images become links.

import { Lexer } from '../../vendor/marked.js';
import { html, useMemo } from '../../vendor/preact.js';

const TAGS = {
  paragraph: 'p',
  blockquote: 'blockquote',
  list_item: 'li',
  strong: 'b',
  em: 'em',
  del: 'del',
  codespan: 'code',
  br: 'br',
  hr: 'hr',
};
const SAFE_LINK = /^(https?:\/\/|mailto:|#\/)/i;

const contentOf = (token) => token.tokens?.map(render) ?? token.text;
const row = (cells, tag) => html`
  <tr>
    ${cells.map((cell) => html`<${tag}>${contentOf(cell)}<//>`)}
  </tr>
`;

function render(token) {
  switch (token.type) {
    case 'heading':
      return html`<${token.depth <= 2 ? 'h3' : 'h4'}>${contentOf(token)}<//>`;
    case 'code':
      return html`<pre>${token.text}</pre>`;
    case 'list':
      return html`<${token.ordered ? 'ol' : 'ul'} start=${token.start || undefined}>${token.items.map(render)}<//>`;
    case 'checkbox':
      return html`
        <input type="checkbox" checked=${token.checked} disabled />
        ${' '}
      `;
    case 'table':
      return html`
        <table>
          <tbody>
            ${row(token.header, 'th')}${token.rows.map((cells) => row(cells, 'td'))}
          </tbody>
        </table>
      `;
    case 'link':
    case 'image':
      if (!SAFE_LINK.test(token.href)) return contentOf(token);
      return html`<a class="link" href=${token.href} rel="noreferrer">${contentOf(token)}</a>`;
    default:
      return TAGS[token.type] ? html`<${TAGS[token.type]}>${contentOf(token)}<//>` : contentOf(token);
  }
}

export function Markdown({ text }) {
  return useMemo(() => html`<div class="markdown">${Lexer.lex(text).map(render)}</div>`, [text]);
}
