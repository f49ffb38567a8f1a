// Takes pictures of a screen in light, dark and narrow, and writes them to screenshots/. Those of the tour also go to
// docs/images, reduced by pngquant. The argument of the script is a regular expression that selects pictures by name.

import { execFileSync } from 'node:child_process';
import { join } from 'node:path';
import { visit } from '../tests/support/browser.js';
import { eventually, ROOT } from '../tests/support/lab.js';

const TOUR = [
  'now',
  'jobs',
  'job-dark',
  'compare',
  'stages',
  'sweep',
  'model',
  'service',
  'pipeline',
  'schedule',
  'workspace',
  'people',
];
const HEIGHTS = { stages: 430, sweep: 1500, service: 1180, pipeline: 840, schedule: 620, workspace: 560, people: 520 };
const LOOKS = { '': [1440, 'light'], '-dark': [1440, 'dark'], '-narrow': [400, 'light'] };
/** A picture is taken when no request has been open for this time. */
const QUIET_MS = 400;

const wanted = new RegExp(process.argv[2] ?? '');

/** A picture can be copied without its caption, so it says itself that its data is made up. */
function addMark() {
  if (document.getElementById('made-up')) return;
  const mark = Object.assign(document.createElement('span'), {
    id: 'made-up',
    className: 'tag',
    textContent: 'Made-up data',
  });
  Object.assign(mark.style, { position: 'fixed', right: '24px', top: '56px', zIndex: 20 });
  document.body.append(mark);
}

/** Returns a function that takes pictures. `revive` rewrites the responses of the `routes`, as in `JSON.parse`. */
export async function setUpCamera(page, routes, revive) {
  let [open, lastActivity] = [0, 0];
  await page.route(routes, async (route) => {
    open++;
    const rewrite = async (response) =>
      route.fulfill({ status: response.status(), json: JSON.parse(await response.text(), revive) });
    await route
      .fetch()
      .then(rewrite)
      .catch(() => route.abort().catch(() => {}));
    [open, lastActivity] = [open - 1, Date.now()];
  });
  return async function shoot(title, route, prepare) {
    const looks = Object.entries(LOOKS).filter(([suffix]) => wanted.test(title + suffix));
    for (const [suffix, [width, colorScheme]] of looks) {
      await page.setViewportSize({ width, height: HEIGHTS[title] ?? 900 });
      await page.emulateMedia({ colorScheme });
      if (route) await visit(page, route);
      await page.mouse.move(0, 0);
      await prepare?.();
      lastActivity = Date.now();
      await eventually(async () => {
        if (open || Date.now() - lastActivity < QUIET_MS || (await page.locator('.skeleton').count()))
          throw new Error(`${title} still loads`);
      });
      const [name, path] = [title + suffix, `screenshots/${title}${suffix}.png`];
      await page.evaluate(addMark);
      await page.screenshot({ path });
      if (TOUR.includes(name))
        execFileSync('pngquant', ['-f', '--nofs', '-o', join(ROOT, `docs/images/page-${name}.png`), '128', path]);
      await page.keyboard.press('Escape');
    }
  };
}
