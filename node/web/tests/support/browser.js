// Starts the Chromium of the system, and opens the page in it.

import { execFileSync } from 'node:child_process';
import { chromium } from 'playwright-core';
import { DEADLINE_MS } from './lab.js';

export function launch() {
  const executablePath = execFileSync('sh', ['-c', 'command -v chromium'], { encoding: 'utf8' }).trim();
  return chromium.launch({ executablePath, args: ['--no-proxy-server', '--disable-gpu', '--disable-lcd-text'] });
}

/** A page with its own cookies. `messages` collects the console messages and exceptions of all its tabs. */
export async function newPage(browser, options = {}) {
  const context = await browser.newContext({
    viewport: { width: 1440, height: 900 },
    permissions: ['clipboard-read', 'clipboard-write'],
    reducedMotion: 'reduce',
    ignoreHTTPSErrors: true,
    ...options,
  });
  context.setDefaultTimeout(DEADLINE_MS);
  const messages = [];
  context.on('console', (message) => messages.push(`${message.text()} ${message.location().url}`));
  context.on('weberror', (event) => messages.push(event.error().stack));
  return { page: await context.newPage(), messages };
}

export async function logIn(page, link) {
  await page.goto(link);
  await page.locator('.top-bar').waitFor();
}

/** Goes to an address after `#` without loading the page again. */
export const visit = (page, route) => page.goto(`${new URL(page.url()).origin}/#${route}`);
