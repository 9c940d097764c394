// Watches an empty cluster of three managers while a manager, the login and the console fail.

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

await browse(link, [
  emptyListIsAccessible,
  killedManagerAppears,
  frozenConsoleAppearsAndRecovers,
  expiredLoginAppears,
]);
