# Uses the consul CLI as an admin. The shell stops at the first command that fails.

fails_with() {
  text=$1
  shift
  if "$@" >output 2>&1; then return 1; fi
  cat output
  grep -qi "$text" output
}

consul kv put -flags 7 shop/color blue
printf large | consul kv put shop/box/size -
test "$(consul kv get -keys shop/ | xargs)" = 'shop/box/ shop/color'
index=$(consul kv get -detailed shop/color | sed -n 's/^ModifyIndex *//p')
consul kv put -cas -modify-index "$index" -flags 8 shop/color green
fails_with 'CAS failed' consul kv put -cas -modify-index "$index" shop/color red

consul kv export shop/ >keys.json
consul kv delete -recurse shop/
fails_with 'No key exists' consul kv get shop/color
consul kv import @keys.json
consul kv export shop/ | cmp - keys.json
test "$(consul kv get -stale shop/color)" = green

consul services register -name db -id db/1 -port 5432 -tag primary -meta zone=a
consul catalog services -tags | grep '^db  *primary$'
consul catalog nodes -service db | grep dc1
consul catalog nodes -detailed | grep dc1
test "$(consul catalog datacenters)" = dc1
consul watch -type service -service db | grep '"Port": 5432'
consul services deregister -id db/1
test "$(consul watch -type service -service db)" = '[]'

fails_with session consul lock shop/lock true
fails_with acquire consul kv put -acquire -session any shop/lock
fails_with 403 consul kv get -token wrong shop/color
