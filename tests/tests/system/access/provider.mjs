#!/usr/bin/env node
// An OIDC provider built on npm's oidc-provider, and a browser for it.
//
//   provider.mjs serve PACKAGES ADDRESS [thin]
//       Serves with ca.pem and key.pem of this folder, and writes its URL to the file `url`. With
//       `thin`, only UserInfo has a person's claims. The file `fault` makes it misbehave.
//   provider.mjs URL [CODE]
//       Logs in as the user $WHO, after entering a device flow's code. It uses Chromium if
//       $CHROMIUM_ROOT is set.
import fs from 'node:fs';
import https from 'node:https';
import { createRequire } from 'node:module';
import { setTimeout } from 'node:timers/promises';

const CLIENT_SECRET = 'the client+secret';
const GROUPS = { olga: ['staff', 'Ops'], sam: ['staff'], rita: ['R&D Team'], gail: ['R&D Team'] };
const FAULTS = {
  hangs: ['/token', () => {}],
  floods: ['/token', (response) => response.end(' '.repeat(8 << 20))],
  redirects: ['/token', (response) => response.writeHead(307, { location: '/token?moved' }).end()],
  waits: ['/token', async (_, proceed) => {
    fs.writeFileSync('waiting', '');
    while (fs.existsSync('fault')) await setTimeout(20);
    proceed();
  }],
  // Some providers compare the header with the secret without decoding it.
  misreads: ['/token', (response, proceed) => response.req.headers.authorization
    ? response.writeHead(401).end(JSON.stringify({ error: 'invalid_client' }))
    : proceed()],
  echoes: ['/token', (response) => response.writeHead(400).end(JSON.stringify({ error: CLIENT_SECRET }))],
  lies: ['/me', (response) => response.end(JSON.stringify({ sub: 'olga', hd: 'example.com', groups: ['Ops'] }))],
};

async function serve(packages, address, tokens) {
  const { default: Provider } = await import(createRequire(`${packages}/`).resolve('oidc-provider'));
  const server = https.createServer({ cert: fs.readFileSync('ca.pem'), key: fs.readFileSync('key.pem') });
  await new Promise((listening) => server.listen(0, address, listening));
  const url = `https://${address}:${server.address().port}`;
  const provider = new Provider(url, {
    clients: [{
      client_id: 'coffer',
      application_type: 'native',
      token_endpoint_auth_method: 'none',
      redirect_uris: ['http://127.0.0.1/callback'],
    }, {
      client_id: 'confidential',
      client_secret: CLIENT_SECRET,
      grant_types: ['authorization_code', 'urn:ietf:params:oauth:grant-type:device_code'],
      redirect_uris: ['http://localhost:8400/callback'],
    }],
    pkce: { required: () => true },
    claims: { openid: ['sub'], profile: ['preferred_username', 'hd'], groups: ['groups'] },
    conformIdTokenClaims: tokens === 'thin',
    features: { devInteractions: { enabled: false }, deviceFlow: { enabled: true } },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({
        sub,
        preferred_username: `${sub}@example.com`,
        groups: GROUPS[sub],
        hd: sub === 'gail' ? undefined : 'example.com',
      }),
    }),
  });
  const answer = provider.callback();
  server.on('request', async (request, response) => {
    const [path, misbehave] = (fs.existsSync('fault') && FAULTS[fs.readFileSync('fault', 'utf8')]) || [];
    if (request.url === path) return misbehave(response, () => answer(request, response));
    if (!request.url.startsWith('/interaction/')) return answer(request, response);
    const accountId = request.headers['x-who'] ?? new URL(request.url, url).searchParams.get('who');
    if (!accountId) return response.setHeader('content-type', 'text/html').end('<form><input name="who"></form>');
    if (accountId === 'nobody') return provider.interactionFinished(request, response, { error: 'access_denied' });
    const { params } = await provider.interactionDetails(request, response);
    const grant = new provider.Grant({ accountId, clientId: params.client_id });
    grant.addOIDCScope(params.scope);
    return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
  });
  fs.writeFileSync('url.part', url);
  fs.renameSync('url.part', 'url');
}

async function browse(url, code) {
  const cookies = new Map();
  const visit = async (url, form) => {
    const headers = { cookie: [...cookies.values()].join('; '), 'x-who': process.env.WHO };
    const post = form && { method: 'POST', body: new URLSearchParams(form) };
    const page = await fetch(url, { redirect: 'manual', headers, ...post });
    for (const [cookie] of page.headers.getSetCookie().map((line) => line.split(';'))) cookies.set(cookie.split('=')[0], cookie);
    return page.headers.has('location') ? visit(new URL(page.headers.get('location'), url)) : page.text();
  };
  const page = await visit(url);
  if (code) await visit(url, { xsrf: page.match(/name="xsrf" value="(.*?)"/)[1], user_code: code, confirm: 'yes' });
}

async function browseWithChromium(url, code) {
  const { launch } = await import('../console/browser/session.mjs');
  const browser = await launch(new URL(url).hostname, 'localhost');
  const page = await browser.newPage({ ignoreHTTPSErrors: true });
  const enter = async (name, text) => {
    await page.fill(`[name=${name}]`, text);
    await page.press(`[name=${name}]`, 'Enter');
  };
  try {
    await page.goto(url);
    if (code) {
      await enter('user_code', code);
      await page.click('button[form="op.deviceConfirmForm"][autofocus]');
    }
    await enter('who', process.env.WHO);
    await page.getByText(code ? 'Sign-in Success' : 'return to your terminal').waitFor();
  } finally {
    await browser.close();
  }
}

const [first, ...rest] = process.argv.slice(2);
const open = process.env.CHROMIUM_ROOT ? browseWithChromium : browse;
await (first === 'serve' ? serve(...rest) : open(first, ...rest));
