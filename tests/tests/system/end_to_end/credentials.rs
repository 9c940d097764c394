//! Units of systemd read secrets by `LoadCredential=`. The client here does what systemd 247 to 257 does: it tells unit and
//! credential by the name of its end, says nothing, and reads to the end.

use std::fs;
use std::io::{self, Read};
use std::net::Shutdown;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use coffer_tests::scratch::random_name;
use coffer_tests::supervisor::kill_daemon;
use coffer_tests::wait::PATIENCE;
use coffer_tests::{Daemon, Node, Operator, cluster, wait_until};
use rustix::net::{
    AddressFamily, SocketAddrUnix, SocketFlags, SocketType, bind, connect, socket_with,
};

/// What systemd takes for all credentials of a unit. With more, the unit does not start.
const UNIT_BYTES_MAX: usize = 1 << 20;
/// More than wait for an answer at one time.
const SILENT: usize = 70;

fn node() -> Option<Node> {
    let node = Node::for_test()?;
    if !coffer_tests::node::is_root() {
        coffer_tests::skipped("needs root, as whom systemd reads credentials");
        return None;
    }
    Some(node)
}

fn credentials(node: &Node) -> PathBuf {
    node.run_dir().join("credentials.sock")
}

/// A unit begins to start.
fn ask(node: &Node, unit: &str, id: &str) -> UnixStream {
    let own = format!("{}/unit/{unit}/{id}", random_name());
    let (kind, flags) = (SocketType::STREAM, SocketFlags::CLOEXEC);
    let socket = socket_with(AddressFamily::UNIX, kind, flags, None).unwrap();
    bind(&socket, &SocketAddrUnix::new_abstract_name(own.as_bytes()).unwrap()).unwrap();
    connect(&socket, &SocketAddrUnix::new(credentials(node)).unwrap()).unwrap();
    let stream = UnixStream::from(socket);
    stream.shutdown(Shutdown::Write).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

/// What the unit finds in its credential. Nothing if it does not start.
fn found(mut unit: UnixStream) -> Option<String> {
    let mut read = Vec::new();
    if let Err(error) = unit.read_to_end(&mut read) {
        assert_ne!(error.kind(), io::ErrorKind::WouldBlock, "no answer in time");
        return None;
    }
    (read.len() <= UNIT_BYTES_MAX).then(|| String::from_utf8(read).unwrap())
}

/// A service whose task on this node reads a secret. Gives the secret's ID.
fn shop(node: &Node) -> String {
    let secret = node.secret("db-password", b"one");
    let create = ["service", "create", "-d", "--name", "shop", "--mode", "global"];
    let command = ["--secret", "db-password", "--", "sleep", "1000"];
    node.coffer(&[&create[..], &command].concat()).said();
    wait_until("its units read the secret", || {
        found(ask(node, "shop.service", "db-password")).as_deref() == Some("one")
    });
    secret
}

#[test]
fn a_unit_reads_what_the_service_of_its_name_was_granted_and_fails_without() {
    let Some(node) = node() else { return };
    let daemon = node.start_cluster();
    node.secret("other", b"of nobody");
    let secret = shop(&node);
    let reads = |unit: &str, id: &str| found(ask(&node, unit, id));
    assert_eq!(reads("shop@1.service", "db-password").as_deref(), Some("one"));
    for (unit, id) in [("shop.service", "other"), ("web.service", "db-password"), ("", "")] {
        assert_eq!(reads(unit, id), None, "{unit} {id}");
    }
    node.coffer_reading(&["secret", "rotate", "db-password", "-"], b"two").said();
    wait_until("the next start reads the new version", || {
        reads("shop.service", "db-password").as_deref() == Some("two")
    });
    let own = format!("{secret} {} 0", std::process::id());
    let format = ["--format", "{{.Object}} {{.PID}} {{.UID}}"];
    wait_until("it is written down who read it", || {
        let opens = node.coffer(&[&["audit", "opens", "-n", "1000"][..], &format].concat());
        opens.stdout.lines().any(|line| line == own)
    });
    daemon.end();
}

#[test]
fn a_unit_reads_its_secret_after_its_node_was_promoted_and_demoted() {
    let Some([manager, node]) = node().and_then(|_| cluster::nodes::<2>()) else { return };
    let _daemons = [manager.start_cluster(), node.start()];
    let id = cluster::add_worker(&node, &manager);
    manager.secret("db-password", b"initial");
    manager.coffer(&["volume", "create", "shop", "--secret", "db-password"]).succeeded();
    let reads = || found(ask(&node, "shop.service", "db-password"));
    wait_until("the unit reads the secret", || reads().as_deref() == Some("initial"));
    for change in ["promote", "demote"] {
        manager.coffer(&["node", change, &id]).said();
        manager.coffer_reading(&["secret", "rotate", "db-password", "-"], change.as_bytes()).said();
        wait_until("the unit reads the new version", || {
            reads().expect("no start fails meanwhile") == change
        });
    }
}

#[test]
fn a_node_that_serves_no_volumes_to_docker_is_named_with_the_cure() {
    let Some(node) = node() else { return };
    let daemon = node.start_cluster();
    node.secret("db-password", b"one");
    let is_told = |args: &[&str]| {
        let run = node.coffer(args);
        assert_eq!(run.code, Some(0), "{run:?}");
        run.stderr.contains("put COFFERD_VOLUMES=1 into /etc/default/coffer")
    };
    // Nodes that are slow to answer are not waited for.
    wait_until("create says it", || {
        is_told(&["volume", "create", &random_name(), "--secret", "db-password"])
    });
    wait_until("ls says it", || is_told(&["volume", "ls"]));
    wait_until("ps says it", || is_told(&["volume", "ps"]));
    for volume in node.coffer(&["volume", "ls", "-q"]).said().lines() {
        node.coffer(&["volume", "rm", volume]).said();
    }
    daemon.end();
}

#[test]
fn nobody_but_root_reads_credentials_whatever_he_calls_himself() {
    let Some(node) = node() else { return };
    let daemon = node.start_cluster();
    shop(&node);
    let socket = credentials(&node);
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o600);
    fs::set_permissions(&socket, PermissionsExt::from_mode(0o666)).unwrap();
    let somebody = Operator::of(&node);
    assert_eq!(somebody.does(|node| found(ask(node, "shop.service", "db-password"))), None);
    assert!(daemon.log().contains("only root may read credentials"), "{}", daemon.log());
    daemon.end();
}

#[test]
fn units_that_wait_and_read_nothing_keep_no_other_out() {
    let Some(node) = node() else { return };
    let daemon = node.start_cluster();
    shop(&node);
    let silent: Vec<_> = (0..SILENT).map(|_| ask(&node, "nobody.service", "pw")).collect();
    assert_eq!(found(ask(&node, "shop.service", "db-password")).as_deref(), Some("one"));
    drop(silent);
    daemon.end();
}

/// Whether a process has the daemon's end of a connection to this socket.
fn has_connection(pid: u32, socket: &Path) -> bool {
    let table = fs::read("/proc/net/unix").unwrap();
    let (table, socket) = (String::from_utf8_lossy(&table), socket.to_str().unwrap());
    let accepted = table.lines().filter(|line| line.ends_with(socket)).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // One that waits to be accepted has another state.
        (fields[5] == "03").then(|| format!("socket:[{}]", fields[6]))
    });
    let accepted: Vec<String> = accepted.collect();
    let files = fs::read_dir(format!("/proc/{pid}/fd")).unwrap().flatten();
    let mut links = files.filter_map(|file| fs::read_link(file.path()).ok());
    links.any(|link| accepted.iter().any(|one| link.to_str() == Some(one.as_str())))
}

/// As by each upgrade. If the connection just ended, the unit would start with an empty secret.
#[test]
fn a_unit_whose_daemon_is_killed_does_not_start_with_an_empty_secret() {
    let Some(node) = node() else { return };
    let supervisor = Daemon::start(&node, node.supervisor());
    node.coffer(&["swarm", "init"]).said();
    // Its tasks fail, and the next one is waited for.
    let create = ["service", "create", "-d", "--name", "shop", "--", "no-such-command"];
    node.coffer(&create).said();
    wait_until("it has tasks here", || {
        node.coffer(&["service", "ps", "shop"]).stdout.contains("Rejected")
    });
    let unit = ask(&node, "shop.service", "db-password");
    wait_until("the supervisor keeps the connection", || {
        has_connection(supervisor.pid(), &credentials(&node))
    });
    kill_daemon(&node);
    assert_eq!(found(unit), None);
    supervisor.end();
    node.assert_nothing_runs();
}
