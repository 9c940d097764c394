// Watches an empty cluster of three managers while a manager, the login and the console fail.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { appearsLive, audit, browse, coffer, open, sees } from './session.mjs';
import { setTimeout } from 'node:timers/promises';

const [link, consolePid, managerPid] = process.argv.slice(2);

async function emptyListIsAccessible(page) {
  await open(page, 'secrets');
  await audit(page, 'empty');
}

async function killedManagerAppears(page) {
  await open(page, 'overview');
  await sees(page, '#connection', 'Live');
  await page.locator('main', { hasNotText: /unreachable/i }).waitFor();
  await appearsLive(page, 'main', /unreachable/i, () => process.kill(managerPid, 'SIGKILL'));
  await audit(page, 'degraded');
}

async function frozenConsoleAppearsAndRecovers(page) {
  await sees(page, '#connection', 'Live');
  await appearsLive(page, '#connection', /Offline/, () => process.kill(consolePid, 'SIGSTOP'));
  await sees(page, '.stale #banner', /\w/);
  process.kill(consolePid, 'SIGCONT');
  await sees(page, 'body:not(.stale) #connection', 'Live');
}

async function expiredLoginAppears(page) {
  await appearsLive(page, '#banner', /coffer login/, async () => {
    coffer('access update ann --for 2s');
    // The delay counts from the expiry.
    await setTimeout(2000);
  });
  await sees(page, '.stale #connection', 'Logged out');
  await audit(page, 'logged out');
}

/** Headless Chromium never hides a tab by itself. */
function setHidden(page, value) {
  return page.evaluate((value) => {
    Object.defineProperty(document, 'hidden', { value, configurable: true });
    document.dispatchEvent(new Event('visibilitychange'));
  }, value);
}

async function hiddenTabClosesItsStreamAndCatchesUp(page) {
  await Promise.all([page.waitForEvent('requestfailed'), setHidden(page, true)]);
  await sees(page, '.stale #connection', 'Connecting');
  coffer('secret create late --generate');
  await setHidden(page, false);
  await sees(page, 'body:not(.stale) #counts', 'Secrets 1');
}

async function nextOwnerOfThePortIsIgnored(page) {
  const paths = [];
  const server = createServer((request, response) => {
    paths.push(request.url.split('/').pop());
    response.end();
  }).unref();
  await setHidden(page, true);
  process.kill(consolePid, 'SIGKILL');
  while (!server.listening) {
    await once(server.listen(new URL(link).port, '127.0.0.1'), 'listening').catch(() => {});
  }
  await Promise.all([page.waitForResponse('**/proof'), setHidden(page, false)]);
  await sees(page, '.stale #banner', 'The console is not responding');
  await page.click('a.brand');
  assert.deepEqual(paths, ['proof']);
}

await browse(link, [
  emptyListIsAccessible,
  killedManagerAppears,
  frozenConsoleAppearsAndRecovers,
  hiddenTabClosesItsStreamAndCatchesUp,
  expiredLoginAppears,
  nextOwnerOfThePortIsIgnored,
]);
