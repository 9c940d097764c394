// search.mjs SITE
// Searches the site from the disk, and then from a subdirectory of a web server.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFile } from 'node:fs/promises';
import { createServer } from 'node:http';
import { extname, join } from 'node:path';
import { pathToFileURL } from 'node:url';

import { launch } from '../../console/browser/session.mjs';

const PREFIX = '/some/path/';
const TYPES = { '.css': 'text/css', '.html': 'text/html', '.js': 'text/javascript', '.svg': 'image/svg+xml' };
const site = process.argv[2];

async function serve(request, response) {
  const path = request.url.split('?')[0].slice(PREFIX.length);
  try {
    const content = await readFile(join(site, path));
    response.writeHead(200, { 'content-type': TYPES[extname(path)] ?? 'text/plain' }).end(content);
  } catch {
    response.writeHead(404).end();
  }
}

async function search(browser, base) {
  const problems = [];
  const page = await browser.newPage({ viewport: { width: 1400, height: 900 } });
  page.setDefaultTimeout(90_000);
  page.on('pageerror', (error) => problems.push(error.message));
  page.on('response', (response) => response.status() < 400 || problems.push(`${response.url()} is missing`));
  page.on('request', (request) => {
    const url = request.url();
    if (!url.startsWith(base) && !url.startsWith('blob:')) problems.push(`${url} is outside the site`);
  });

  await page.goto(`${base}how-to/install.html`);
  await page.locator('.md-search__button').click();
  await page.getByPlaceholder('Search').fill('managers and workers');

  // Only a search result has a query, with the words to highlight.
  await page.locator('a[href*="how-it-works.html?"]').first().click();
  await page.waitForURL((url) => url.href.startsWith(`${base}explanation/how-it-works.html`));

  const widths = await page.locator('article img').evaluateAll((images) => images.map((image) => image.naturalWidth));
  assert(widths.length > 0 && !widths.includes(0), 'a diagram did not load');
  assert.deepEqual(problems, []);
}

await using server = createServer(serve).listen(0, '127.0.0.1');
await once(server, 'listening');
await using browser = await launch('127.0.0.1');

await search(browser, `${pathToFileURL(site)}/`);
await search(browser, `http://127.0.0.1:${server.address().port}${PREFIX}`);
