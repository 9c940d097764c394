# Sample data for `coffer dev`: a small shop. Runs in an empty, private home directory.
# $0 is the coffer program, $1 is the cluster's socket, and $2 is a free loopback address.
set -eu
program=$0 host=$1 api=$2
coffer() { "$program" --host "$host" "$@"; }
secret() { coffer secret create "$@" --generate; }
service() { coffer service create --detach --update-monitor 10s --name "$@" -- sleep infinity; }

secret db-password --label env=prod --label team=shop --max-age 90d
coffer secret rotate db-password --generate
coffer secret rotate db-password --generate --label quarterly
secret session-key --label team=shop --rotate-every 30d
secret prod/billing/payment-key --label team=billing --expires 21d
secret prod/shop/search-token --label team=shop --rotate-every 7d
secret staging/shop/search-token --label team=shop
echo '{"host": "mail.shop.example", "username": "shop", "password": "only-a-sample"}' |
  coffer secret create prod/shop/smtp --label team=shop --json -
secret old-ftp-password
coffer secret rm old-ftp-password
printf 'workers = 4\nlog = "info"\n' | coffer config create shop.toml --label team=shop -
printf 'workers = 8\nlog = "warn"\n' | coffer config rotate shop.toml -

service storefront --replicas 6 --secret db-password --secret session-key --config shop.toml
service checkout --replicas 4 --secret db-password --secret prod/billing/payment-key
service mailer --replicas 3 --secret db-password --secret source=prod/shop/smtp,field=password
service reports --secret db-password@2
coffer volume create --detach shop --secret db-password --config shop.toml

coffer cert profile create shop --dns .shop.example --max-ttl 90d
coffer cert issue --profile shop --ttl 30d --output admin admin.shop.example
coffer cert issue --profile shop --ttl 90d --output www www.shop.example
coffer secret create prod/shop/tls-cert --label team=shop www/cert.pem

coffer access apply --yes - <<POLICY
$(coffer access export)
identity alice
group shop-team bob carol
grant alice admin *
grant shop-team developer staging/*
grant shop-team reader db-*
POLICY

# Only an identity can request access, so the API port is open while Bob logs in.
coffer cluster update --api-addr "$api"
line=$(coffer access login-line | grep -o 'coffer://[^ ]*')
coffer access token create --quiet bob | "$program" login "$line" --token-file -
"$program" secret read db-password
"$program" access request developer 'prod/shop/*' --for 1h --reason 'Order emails are bouncing'
coffer cluster update --api-addr none
