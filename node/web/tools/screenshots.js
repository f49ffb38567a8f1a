// Takes pictures of every screen. Each part has its own cluster, and can be run by itself.

import { execFileSync } from 'node:child_process';

for (const part of ['jobs', 'serving', 'lab']) {
  const script = `${import.meta.dirname}/screenshots-${part}.js`;
  execFileSync(process.execPath, [script, ...process.argv.slice(2)], { stdio: 'inherit' });
}
