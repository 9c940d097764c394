# The everyday commands of OpenBao's CLI.

is() { [ "$1" = "$2" ]; }
fails() {
  expected=$1
  shift
  if "$@" 2>error; then exit 1; fi
  grep "$expected" error || { cat error && exit 1; }
}
password() { bao kv get -field=password "$@" secret/app/db; }

bao status | grep 'Sealed *false'
bao secrets enable -path=extra kv-v2
bao secrets list | grep '^extra/ *kv'
bao secrets disable extra
bao auth list | grep '^token/'

unset VAULT_TOKEN
bao write -field=token auth/approle/login role_id=app secret_id="$SECRET_ID" >token
bao login -no-print - <token
bao token lookup | grep 'renewable *true'
bao token renew
bao token capabilities secret/data/app/db | grep read

bao kv put -cas=0 secret/app/db user=shop password=one
fails 'did not match the current version' bao kv put -cas=0 secret/app/db password=lost
bao kv patch -method=patch -mount=secret app/db password=two
is "$(password) $(password -version=1)" 'two one'
bao kv get secret/app/db | grep '^user *shop'
bao kv rollback -version=1 secret/app/db
bao kv delete secret/app/db
fails 'No data found' password
bao kv undelete -versions=3 secret/app/db
is "$(password)" one
bao kv destroy -versions=2 secret/app/db
bao kv metadata put -max-versions=4 -custom-metadata=team=shop secret/app/db
bao kv metadata patch -custom-metadata=tier=1 secret/app/db
bao kv metadata get secret/app/db >metadata
grep 'team:shop tier:1' metadata
grep 'destroyed *true' metadata
bao kv list secret/app | grep -x db
fails 'permission denied' bao kv get secret/bank/db
bao kv metadata delete secret/app/db
fails 'No value found' password

bao token revoke -self
fails 'permission denied' bao token lookup
