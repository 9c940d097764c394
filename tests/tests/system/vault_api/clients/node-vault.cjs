// The everyday calls of node-vault.
const { deepEqual, equal, rejects } = require('node:assert/strict');
const vault = require('node-vault')();

const login = () => vault.approleLogin({ role_id: 'app', secret_id: process.env.SECRET_ID });
const read = async (query = '') => (await vault.read(`secret/data/app/db${query}`)).data.data;
const write = (data, cas) => vault.write('secret/data/app/db', { data, options: { cas } });

async function main() {
  equal((await vault.health()).standby, false);
  equal((await vault.status()).sealed, false);
  equal((await vault.initialized()).initialized, true);
  equal((await vault.mounts())['secret/'].options.version, '2');

  await login();
  equal((await vault.tokenLookupSelf()).data.renewable, true);
  equal((await vault.tokenRenewSelf()).auth.client_token, vault.token);

  const first = { user: 'shop', port: 5432, hosts: ['a', 'ä'] };
  equal((await write(first, 0)).data.version, 1);
  await rejects(write({ user: 'lost' }, 0), /check-and-set/);
  await vault.update('secret/data/app/db', { data: { hosts: null } });
  deepEqual(await read('?version=1'), first);
  deepEqual((await vault.list('secret/metadata/app')).data.keys, ['db']);
  await vault.delete('secret/data/app/db');
  await rejects(read(), /Status 404/);
  await vault.write('secret/undelete/app/db', { versions: [2] });
  await rejects(vault.read('secret/data/bank/db'), /permission denied/);

  await vault.tokenRevokeSelf();
  await rejects(read(), /permission denied/);
  // This request carries the revoked token.
  await login();
  deepEqual(await read(), { user: 'shop', port: 5432 });
}

main();
