//! Tests secret rollbacks and `coffer run` with tasks that log in to a real PostgreSQL server.

use std::path::Path;
use std::process::{Child, Stdio};

use coffer_tests::node::{clean_command, unique_address};
use coffer_tests::packages::{MOUNT_POINT, debian_image, start_with_mount};
use coffer_tests::{Node, needs, wait_until};

/// A script that runs the server from the root file system `$1` at the address `$2` until stdin
/// closes. The user "app" has the password "two".
const SERVER: &str = r#"
cd "$1"
mkdir -p dev
mount --rbind /dev dev
mount -t tmpfs none tmp
mount -t tmpfs none etc
echo nobody:x:65534:65534::/tmp:/bin/sh >etc/passwd
echo two >etc/password
bin=/$(echo usr/lib/postgresql/*/bin)
inside="chroot --userspec=65534:65534 ."
$inside $bin/initdb --no-sync -D /tmp/data -U app -A scram-sha-256 --pwfile /etc/password
echo host all all 127.0.0.0/8 scram-sha-256 >tmp/data/pg_hba.conf
$inside $bin/postgres -D /tmp/data -h "${2%:*}" -p "${2#*:}" -k "" -c dynamic_shared_memory_type=mmap &
cat
"#;

/// A script that logs in repeatedly, and prints each change in the password or the result.
const CLIENT: &str = r#"
libraries=$(echo "$0"/lib/*-linux-gnu):$(echo "$0"/usr/lib/*-linux-gnu)
while :; do
    export PGPASSWORD=$(cat /run/secrets/db)
    "$0"/lib/*-linux-gnu/ld-linux-*.so.? --library-path "$libraries" "$0"/usr/lib/postgresql/*/bin/psql \
        "postgresql://app@$1/postgres" -c "" 2>/dev/null && now=accepted || now=refused
    test "$now $PGPASSWORD" = "$before" || echo "$now $PGPASSWORD"
    before="$now $PGPASSWORD"
    sleep 0.3
done
"#;

/// A script that runs PostgreSQL's program `$1` from the root file system `$0`.
const TOOL: &str = r#"libraries=$(echo "$0"/lib/*-linux-gnu):$(echo "$0"/usr/lib/*-linux-gnu)
program=$(echo "$0"/usr/lib/postgresql/*/bin/$1); shift
exec "$0"/lib/*-linux-gnu/ld-linux-*.so.? --library-path "$libraries" "$program" "$@""#;

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // `wait` closes the script's stdin first, which stops the server.
        self.0.wait().ok();
    }
}

#[test]
#[ignore = "needs PostgreSQL: run .ci/run"]
fn rollback_during_a_canary_restores_the_working_password() {
    needs::root();
    let node = Node::for_test();
    let root = debian_image("postgresql", &["postgresql", "dash"]);
    let root = root.to_str().unwrap();
    let address = unique_address();
    let mut server = clean_command(Path::new("unshare"));
    server.args(["--mount", "--ipc", "--pid", "--fork", "sh", "-ec", SERVER, "sh", root, &address]);
    let _server = Server(server.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());

    let daemon = start_with_mount(&node, root);
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("db", b"one");
    node.coffer_with_input(&["secret", "rotate", "db", "-"], b"two").assert_ok();
    let create_args =
        ["service", "create", "-d", "--name", "web", "--replicas", "3", "--secret", "db"];
    let rest = ["--update-monitor", "1h", "--", "sh", "-c", CLIENT, MOUNT_POINT, &address];
    node.coffer(&[&create_args[..], &rest].concat()).assert_ok();
    let count =
        |text: &str| node.coffer(&["service", "logs", "web"]).assert_ok().matches(text).count();
    wait_until("all tasks log in", || count("accepted two") == 3);

    let canary_args = ["secret", "rotate", "--canary", "1", "--detach", "db", "-"];
    node.coffer_with_input(&canary_args, b"three").assert_ok();
    wait_until("the canary is refused", || count("refused three") == 1);
    let rollback = || node.coffer(&["secret", "rollback", "db"]);
    assert_eq!(rollback().assert_ok(), "db: v3 -> v2 (canary aborted)\n");
    wait_until("the canary logs in again", || count("accepted two") == 4);
    assert_eq!(rollback().code, Some(1), "a repeated command does not go back further");
    assert_eq!((count(" one"), count("refused three")), (0, 1));

    load_and_dump(&node, &address);
    daemon.stop();
}

/// Sends a table through `psql <file`, and gets it back through `pg_dump | gzip`.
fn load_and_dump(node: &Node, address: &str) {
    let script = format!(
        r#"set -eo pipefail
        pg() {{ coffer run --secret source=db,env=PGPASSWORD -- sh -c '{TOOL}' {MOUNT_POINT} "$@" postgresql://app@{address}/postgres; }}
        {{ echo 'create table t (n int); copy t from stdin;'; seq 200000; echo '\.'; }} >load.sql
        pg psql -q <load.sql
        pg pg_dump | gzip >dump.gz
        zcat dump.gz | grep -x '[0-9][0-9]*' | cmp - <(seq 200000)"#
    );
    super::run::shell(node, &script).assert_ok();
}
