// The rules for new files. scripts/lint leaves out those of .config/unlinted.txt.

import js from '@eslint/js';
import globals from 'globals';

export default [
  js.configs.recommended,
  // Tests and tools send functions to the browser, so they use its names, too.
  { languageOptions: { globals: globals.browser } },
  { ignores: ['**/src/**'], languageOptions: { globals: globals.node } },
];
