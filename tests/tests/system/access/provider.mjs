#!/usr/bin/env node
// An OIDC provider built on npm's oidc-provider, and a browser for it.
//
//   provider.mjs serve PACKAGES ADDRESS   serves with ca.pem and key.pem of this folder, and writes its URL to the file `url`
//   provider.mjs URL                      opens a page as the user $WHO, and follows all redirects
import fs from 'node:fs';
import https from 'node:https';
import { createRequire } from 'node:module';

const GROUPS = { olga: ['staff', 'Ops'], sam: ['staff'] };

async function serve(packages, address) {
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
    }],
    pkce: { required: () => true },
    claims: { openid: ['sub'], profile: ['preferred_username'], groups: ['groups'] },
    conformIdTokenClaims: false,
    features: { devInteractions: { enabled: false } },
    findAccount: (_, sub) => ({
      accountId: sub,
      claims: () => ({ sub, preferred_username: `${sub}@example.com`, groups: GROUPS[sub] }),
    }),
  });
  const answer = provider.callback();
  server.on('request', async (request, response) => {
    if (!request.url.startsWith('/interaction/')) return answer(request, response);
    const accountId = request.headers['x-who'];
    if (accountId === 'nobody') return provider.interactionFinished(request, response, { error: 'access_denied' });
    const grant = new provider.Grant({ accountId, clientId: 'coffer' });
    grant.addOIDCScope((await provider.interactionDetails(request, response)).params.scope);
    return provider.interactionFinished(request, response, { login: { accountId }, consent: { grantId: await grant.save() } });
  });
  fs.writeFileSync('url.part', url);
  fs.renameSync('url.part', 'url');
}

async function browse(url) {
  const cookies = new Map();
  while (url) {
    const headers = { cookie: [...cookies.values()].join('; '), 'x-who': process.env.WHO };
    const page = await fetch(url, { redirect: 'manual', headers });
    for (const [cookie] of page.headers.getSetCookie().map((one) => one.split(';'))) cookies.set(cookie.split('=')[0], cookie);
    url = page.headers.has('location') && new URL(page.headers.get('location'), url);
  }
}

const [first, ...rest] = process.argv.slice(2);
await (first === 'serve' ? serve(...rest) : browse(first));
