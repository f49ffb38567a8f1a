// Writes src/vendor from the packages in node_modules. Run it after changing their versions in package.json.

import { readFileSync, writeFileSync } from 'node:fs';
import { build } from 'esbuild';

const BUNDLES = {
  preact: {
    packages: ['preact', '@preact/signals', '@preact/signals-core', 'htm'],
    contents: `
      export { html, render } from 'htm/preact';
      export { useEffect, useErrorBoundary, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';
      export { effect, signal, useSignal } from '@preact/signals';`,
  },
  uplot: { packages: ['uplot'], contents: `export { default as uPlot } from 'uplot';` },
  diff: { packages: ['diff'], contents: `export { diffArrays } from 'diff';` },
  marked: { packages: ['marked'], contents: `export { Lexer } from 'marked';` },
};

const read = (name, file) => readFileSync(`node_modules/${name}/${file}`, 'utf8');
const title = (name) => `${name} ${JSON.parse(read(name, 'package.json')).version}`;

for (const [file, { packages, contents }] of Object.entries(BUNDLES)) {
  await build({
    stdin: { contents, resolveDir: '.' },
    outfile: `src/vendor/${file}.js`,
    banner: { js: `// ${packages.map(title).join(', ')}. Made by npm run vendor. See ${file}.LICENSE.` },
    bundle: true,
    minify: true,
    format: 'esm',
  });
  const licences = packages.map((name) => `${title(name)}\n\n${read(name, 'LICENSE').trimEnd()}\n`);
  writeFileSync(`src/vendor/${file}.LICENSE`, licences.join('\n\n'));
}
