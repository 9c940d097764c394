// Uses the console of `coffer dev`, with its sample data.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { createInterface } from 'node:readline';
import {
  appearsLive, audit, browse, coffer, follow, open, plantedFaultsAreFound, sees, tabTo,
} from './session.mjs';

const SECRET = 'secret?name=db-password';
const TYPED = 'correct <b>horse</b>';
const HEADLINE = '#rollout-headline[aria-live]';
const { HOME, PROGRAM, CONSOLE_PICTURE } = process.env;

/** Follows the links to one page of each kind, so that a new screen is covered automatically. */
async function everyScreenIsAccessible(page) {
  coffer('exposure open --yes carol --reason left');
  coffer('exposure accept carol db-password --reason sample');
  coffer('volume create staging --folder staging/');
  const screens = new Map(Object.entries({
    secret: SECRET,
    volume: 'volume?name=shop',
    alice: 'person?name=alice',
    schedule: 'rotate?kind=secret&name=session-key',
    followed: 'secret?name=staging/shop/search-token',
    folder: 'secrets?folder=prod/shop/',
    missing: 'missing',
  }));
  for (const [name, path] of screens) {
    const response = await open(page, path);
    assert.equal(response.status(), name === 'missing' ? 404 : 200, path);
    const links = await page.evaluate(() => {
      for (const details of document.querySelectorAll('details')) details.open = true;
      return [...document.links].map((link) => link.href);
    });
    await audit(page, name);
    for (const link of links) {
      const name = new URL(link).pathname.split('/').pop();
      if (!screens.has(name)) screens.set(name, link);
    }
  }
  console.log(' ', ...screens.keys());
  for (const name of ['config', 'deleted', 'new', 'rotate', 'activate', 'service', 'request', 'case', 'person', 'rename']) {
    assert(screens.has(name), `no link leads to ${name}`);
  }
}

async function keyboardAloneRotatesAndRollsBack(page) {
  const before = coffer('secret read db-password');
  await open(page, 'overview');
  for (const name of ['Secrets', 'db-password', 'Change value']) await follow(page, 'link', name);
  await tabTo(page, 'textbox', /^Value/);
  await page.keyboard.type(TYPED);
  await follow(page, 'button', 'Save new version');
  // The fourteenth is pinned.
  await sees(page, HEADLINE, '13 of 14 tasks have version 4');
  assert.equal(coffer('secret read db-password'), TYPED);

  await follow(page, 'link', 'Roll back');
  await follow(page, 'button', 'Roll back to version 3');
  await sees(page, HEADLINE, '13 of 14 tasks have version 3');
  assert.equal(coffer('secret read db-password'), before);
}

/** A screen reader announces a change only if the `aria-live` element itself stays in place. */
async function updatesKeepTheFocusAndTheHeadline(page) {
  const link = await tabTo(page, 'link', 'storefront');
  const headline = await page.$(HEADLINE);
  await appearsLive(page, HEADLINE, /version 4/, () => coffer('secret activate db-password@4'));
  assert(await headline.evaluate((element) => element.isConnected));
  assert(await link.evaluate((element) => element === document.activeElement));
}

async function valueIsCopiedRevealedAndHidden(page) {
  const hasValue = async () => (await page.content()).includes('horse');
  const reveal = async () => {
    await page.getByRole('button', { name: 'Reveal' }).click();
    await sees(page, '.revealed code', TYPED);
  };
  await open(page, SECRET);
  await page.getByRole('button', { name: 'Copy', exact: true }).click();
  await sees(page, '[data-reveal]', /copied/i);
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), TYPED);
  assert(!(await hasValue()));

  await reveal();
  await audit(page, 'revealed');
  await open(page, 'overview');
  await page.goBack({ waitUntil: 'commit' });
  await sees(page, 'h1', 'db-password');
  assert(!(await hasValue()));

  // The fake clock cannot be removed, so this step comes last.
  await page.clock.install();
  await open(page, SECRET);
  await reveal();
  await page.clock.fastForward(30_000);
  assert(!(await hasValue()));
  assert.equal(await page.evaluate(() => localStorage.length + sessionStorage.length), 0);
}

async function refusedFormKeepsTheTypedValue(page) {
  await open(page, 'new?kind=secret');
  await page.fill('#value', TYPED);
  await page.fill('[name=name]', 'bad name');
  await page.keyboard.press('Enter');
  await sees(page, '#refusal', 'invalid name');
  await page.fill('[name=name]', 'good-name');
  await page.keyboard.press('Enter');
  await sees(page, 'h1', 'good-name');
  assert.equal(coffer('secret read good-name'), TYPED);

  await open(page, 'rotate?kind=secret&name=good-name');
  await page.fill('#value', TYPED);
  await page.getByRole('button', { name: 'Save new version' }).click();
  await sees(page, '#refusal', 'already has this value');
}

async function failingCanaryAppearsLive(page) {
  coffer('secret create fragile --generate');
  coffer(
    'service create --name fragile --secret fragile --replicas 2 --update-monitor 1h --detach --',
    'sh', '-c', 'until grep -q poison /run/secrets/fragile; do sleep 0.2; done; exit 1',
  );
  await open(page, 'secret?name=fragile');
  await sees(page, HEADLINE, '2 of 2 tasks have version 1');
  await page.getByRole('link', { name: 'Change value', exact: true }).click();
  await page.getByRole('radio', { name: 'Generate' }).check();
  await page.getByRole('radio', { name: 'Canary first' }).check();
  await page.getByRole('button', { name: 'Save new version' }).click();
  await sees(page, '#rollout .blocks .canary', 'v2');
  await audit(page, 'canary');

  writeFileSync(`${HOME}/poison`, 'poison');
  await appearsLive(page, '#rollout [aria-live]:not(h2)', /canary of version 3 failed/, () =>
    coffer('secret rotate --canary 1 --detach fragile', `${HOME}/poison`));
  await audit(page, 'failed canary');
  coffer('service rm fragile');
}

/** The attacker is given the random path, which a real one would also have to guess. */
async function hostilePageGetsNothing(page) {
  const base = new URL('.', page.url()).href;
  const received = [];
  const server = createServer((request, response) => {
    received.push(request.headers.cookie, request.headers.referer);
    response.setHeader('Content-Type', 'text/html');
    response.end(`<iframe src="${base}${SECRET}"></iframe>
      <form method="post" action="${base}activate"><input name="kind" value="secret">
      <input name="name" value="db-password"><button name="version" value="3">Win</button></form>`);
  });
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  const tab = await page.context().newPage();
  await tab.goto(base + 'overview');
  const hostile = `http://127.0.0.1:${server.address().port}/`;
  await tab.evaluate((url) => location.assign(url), hostile);
  await tab.waitForURL(hostile);
  assert.deepEqual(received.filter((header) => header && header !== hostile), []);
  assert.equal(await tab.evaluate(() => document.cookie), '');
  assert.doesNotMatch(await tab.frames()[1].innerText('body'), /Change value/);
  const read = (url) => fetch(url, { credentials: 'include' }).then(() => true, () => false);
  assert(!(await tab.evaluate(read, base + SECRET)));

  const [forged] = await Promise.all([tab.waitForNavigation(), tab.click('button')]);
  assert.equal(forged.status(), 403);
  assert.equal(coffer('secret read db-password'), TYPED);
  assert(!(await tab.goto(base.replace('127.0.0.1', 'rebound.example') + SECRET)).ok());
  await tab.close();
}

async function takePicture(page) {
  coffer('service update --detach --update-monitor 1m storefront');
  await page.setViewportSize({ width: 1280, height: 800 });
  await open(page, SECRET);
  await sees(page, HEADLINE, /^13 of 14/);
  coffer('secret rotate db-password --generate --canary 2 --detach');
  await sees(page, HEADLINE, /^6 of 14/);
  const { y, height } = await page.locator('#rollout').boundingBox();
  await page.setViewportSize({ width: 1280, height: Math.round(y + height) + 18 });
  await page.screenshot({ path: CONSOLE_PICTURE, caret: 'initial' });
}

/** Reads the output of `coffer dev` up to the link, and points later commands at its cluster. */
async function linkOf(dev) {
  for await (const line of createInterface(dev.stdout)) {
    if (line.includes('export COFFER_HOST=')) process.env.COFFER_HOST = line.split('=')[1];
    if (line.includes('http://')) return line.trim();
  }
  assert.fail('coffer dev printed no link');
}

const dev = spawn(PROGRAM, ['dev'], { stdio: ['ignore', 'pipe', 'inherit'] });
const exited = once(dev, 'exit');
try {
  await browse(await linkOf(dev), CONSOLE_PICTURE ? [takePicture] : [
    keyboardAloneRotatesAndRollsBack,
    updatesKeepTheFocusAndTheHeadline,
    plantedFaultsAreFound,
    everyScreenIsAccessible,
    refusedFormKeepsTheTypedValue,
    failingCanaryAppearsLive,
    hostilePageGetsNothing,
    valueIsCopiedRevealedAndHidden,
  ]);
} finally {
  dev.kill();
  await exited;
}
assert.equal(dev.exitCode, 0);
