//! Tests systemd's `LoadCredential=`. The test client behaves like systemd 247 to 257: it encodes
//! the unit and credential in its socket name, sends nothing, and reads until EOF.

use std::fs;
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use coffer_tests::scratch::random_name;
use coffer_tests::supervisor::kill_daemon;
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Daemon, Node, Operator, cluster, needs, wait_until};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, connect, socket_with,
};

/// systemd's limit on the total size of a unit's credentials. A unit that exceeds it fails to
/// start.
const UNIT_BYTES_MAX: usize = 1 << 20;
/// The number of idle connections. It exceeds the daemon's limit on connections that are waiting
/// for a response.
const IDLE_CONNECTIONS: usize = 70;

pub(crate) fn node() -> Node {
    let node = Node::for_test();
    needs::root();
    node
}

fn credentials(node: &Node) -> PathBuf {
    node.run_dir().join("credentials.sock")
}

/// Requests a credential, as systemd does when it starts a unit.
pub(crate) fn request_credential(node: &Node, unit: &str, id: &str) -> UnixStream {
    let socket_name = format!("{}/unit/{unit}/{id}", random_name());
    let kind = SocketType::STREAM;
    let flags = SocketFlags::CLOEXEC;
    let socket = socket_with(AddressFamily::UNIX, kind, flags, None).unwrap();
    bind(&socket, &SocketAddrUnix::new_abstract_name(socket_name.as_bytes()).unwrap()).unwrap();
    connect(&socket, &SocketAddrUnix::new(credentials(node)).unwrap()).unwrap();
    let stream = UnixStream::from(socket);
    stream.shutdown(Shutdown::Write).unwrap();
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    stream
}

/// Returns the credential's contents, or `None` if the unit would fail to start.
pub(crate) fn read_credential(mut stream: UnixStream) -> Option<String> {
    let mut contents = Vec::new();
    if let Err(error) = stream.read_to_end(&mut contents) {
        assert_ne!(error.kind(), io::ErrorKind::WouldBlock, "timed out waiting for the credential");
        return None;
    }
    (contents.len() <= UNIT_BYTES_MAX).then(|| String::from_utf8(contents).unwrap())
}

/// Creates a volume with one secret. Returns the secret's ID.
fn create_shop_volume(node: &Node) -> String {
    let secret = node.create_secret("db-password", b"one");
    node.coffer(&["volume", "create", "shop", "--secret", "db-password"]).assert_success();
    wait_until("the volume's unit can read the secret", || {
        read_credential(request_credential(node, "shop.service", "db-password")).as_deref()
            == Some("one")
    });
    secret
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn unit_reads_only_secrets_granted_to_its_service() {
    let node = node();
    let daemon = node.start_cluster();
    node.create_secret("other", b"of nobody");
    let secret = create_shop_volume(&node);
    let read = |unit: &str, id: &str| read_credential(request_credential(&node, unit, id));
    assert_eq!(read("shop@1.service", "db-password").as_deref(), Some("one"));
    for (unit, id) in [("shop.service", "other"), ("web.service", "db-password"), ("", "")] {
        assert_eq!(read(unit, id), None, "{unit} {id}");
    }
    node.coffer_with_input(&["secret", "rotate", "db-password", "-"], b"two").assert_ok();
    wait_until("the next start reads the new version", || {
        read("shop.service", "db-password").as_deref() == Some("two")
    });
    let expected = format!("{secret} {} 0", std::process::id());
    let format = ["--format", "{{.Object}} {{.PID}} {{.UID}}"];
    wait_until("the read is audited", || {
        let opens = node.coffer(&[&["audit", "opens", "-n", "1000"][..], &format].concat());
        opens.stdout.lines().any(|line| line == expected)
    });
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn unit_reads_its_secret_after_promotion_and_demotion() {
    needs::root();
    let [manager, node] = cluster::nodes::<2>();
    let _daemons = [manager.start_cluster(), node.start()];
    let id = cluster::add_worker(&node, &manager);
    manager.create_secret("db-password", b"initial");
    manager
        .coffer(&["volume", "create", "shop", "--all-nodes", "--secret", "db-password"])
        .assert_success();
    let read = || read_credential(request_credential(&node, "shop.service", "db-password"));
    wait_until("the unit reads the secret", || read().as_deref() == Some("initial"));
    for change in ["promote", "demote"] {
        manager.coffer(&["node", change, &id]).assert_ok();
        manager
            .coffer_with_input(&["secret", "rotate", "db-password", "-"], change.as_bytes())
            .assert_ok();
        wait_until("the unit reads the new version", || {
            read().expect("no start fails during the role change") == change
        });
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn node_without_volume_plugin_is_reported_with_a_hint() {
    let node = node();
    let daemon = node.start_cluster();
    node.create_secret("db-password", b"one");
    let shows_hint = |args: &[&str]| {
        let run = node.coffer(args);
        assert_eq!(run.code, Some(0), "{run:?}");
        run.stderr.contains("add COFFERD_VOLUMES=1 to /etc/default/coffer")
    };
    // Retry, because the commands do not wait for slow nodes.
    wait_until("`volume create` shows the hint", || {
        shows_hint(&["volume", "create", &random_name(), "--secret", "db-password"])
    });
    let second_init = node.coffer(&["cluster", "init", "--volumes"]);
    assert!(second_init.stderr.contains("COFFERD_VOLUMES=1"), "{second_init:?}");
    wait_until("`volume ls` shows the hint", || shows_hint(&["volume", "ls"]));
    wait_until("`volume ps` shows the hint", || shows_hint(&["volume", "ps"]));
    for volume in node.coffer(&["volume", "ls", "-q"]).assert_ok().lines() {
        node.coffer(&["volume", "rm", volume]).assert_ok();
    }
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn only_root_can_read_credentials() {
    let node = node();
    let daemon = node.start_cluster();
    create_shop_volume(&node);
    let socket = credentials(&node);
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&socket, PermissionsExt::from_mode(0o666)).unwrap();
    let operator = Operator::new(&node);
    assert_eq!(
        operator.run_as(|node| read_credential(request_credential(
            node,
            "shop.service",
            "db-password"
        ))),
        None
    );
    assert!(daemon.log().contains("only root may read credentials"), "{}", daemon.log());
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn idle_units_do_not_block_others() {
    let node = node();
    let daemon = node.start_cluster();
    create_shop_volume(&node);
    let idle_streams: Vec<_> =
        (0..IDLE_CONNECTIONS).map(|_| request_credential(&node, "nobody.service", "pw")).collect();
    let start = Instant::now();
    assert_eq!(
        read_credential(request_credential(&node, "shop.service", "db-password")).as_deref(),
        Some("one")
    );
    assert!(start.elapsed() < Duration::from_secs(20), "waited {:?}", start.elapsed());
    drop(idle_streams);
    daemon.stop();
}

/// Returns whether a process holds the server side of a connection to this socket.
fn has_connection(pid: u32, socket: &Path) -> bool {
    let table = fs::read("/proc/net/unix").unwrap();
    let table = String::from_utf8_lossy(&table);
    let socket = socket.to_str().unwrap();
    let accepted = table.lines().filter(|line| line.ends_with(socket)).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // State 03 means connected. A connection that has not been accepted yet has a different
        // state.
        (fields[5] == "03").then(|| format!("socket:[{}]", fields[6]))
    });
    let accepted: Vec<String> = accepted.collect();
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let mut links = files.filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| accepted.iter().any(|target| link.to_str() == Some(target.as_str())))
}

/// The daemon exits not only in a crash but on every upgrade. If a pending connection were simply
/// closed, the unit would start with an empty secret.
#[test]
#[ignore = "needs root: run .ci/run"]
fn daemon_kill_never_yields_an_empty_credential() {
    let node = node();
    let supervisor = Daemon::start(&node, node.supervisor());
    node.coffer(&["cluster", "init"]).assert_ok();
    // The volume cannot be rendered after the restart, so the credential request waits.
    node.create_secret("pw", b"one");
    let create_args = ["config", "create", "--template-driver", "golang", "app", "-"];
    node.coffer_with_input(&create_args, super::FRAGILE.as_bytes()).assert_ok();
    node.coffer(&["volume", "create", "shop", "--secret", "pw", "--config", "app"])
        .assert_success();
    node.coffer_with_input(&["secret", "rotate", "--force", "pw", "-"], b"bad").assert_success();
    supervisor.stop();
    let supervisor = Daemon::start(&node, node.supervisor());
    let stream = request_credential(&node, "shop.service", "db-password");
    wait_until("the supervisor keeps the connection", || {
        has_connection(supervisor.pid(), &credentials(&node))
    });
    kill_daemon(&node);
    assert_eq!(read_credential(stream), None);
    supervisor.stop();
    node.assert_nothing_runs();
}
