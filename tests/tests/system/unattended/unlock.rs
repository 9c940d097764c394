//! Tests `--unlock-command` with shell scripts: enrollment, removal, and commands that misbehave.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use coffer_core::keys::unlock::UnlockKey;
use coffer_storage::disk_key::DiskKey;
use coffer_tests::{Daemon, Node, Run, cluster, needs, processes, wait_until};

use crate::leaks::search::{Marker, files_with, processes_with};
use crate::lock::run_with_closed_stdout;

/// Two working ciphers, which stand for two different TPMs.
pub(crate) const WORKS: &str = "tr A-Za-z N-ZA-Mn-za-m";
const OTHER_CIPHER: &str = "tr A-Za-z a-zA-Z";
pub(crate) const FAILS: &str = "echo 'No such device' >&2; exit 3";
/// Hangs in a child process, whose arguments include the script's path.
const HANGS: &str = "tail -n 0 -f \"$0.hangs\" & wait";
const WRONG_KEY: &str = "echo SWMKEY-1-AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA";
const ROTATE: [&str; 4] = ["cluster", "unlock-key", "--rotate", "-q"];

/// Replaces the node's unlock command with a shell script, and returns its path.
pub(crate) fn set_command(node: &Node, script: &str) -> PathBuf {
    node.scratch().file("unlock.hangs", b"");
    // Let another process write the file. If this one did, a concurrent fork could inherit the
    // descriptor, and the file could not be executed.
    let mut install = Command::new("sh");
    install.args(["-c", "cat >draft && chmod 755 draft && mv draft unlock"]);
    let script = format!("#!/bin/sh\n{script}\n");
    Run::execute(install.current_dir(node.scratch().dir()), script.as_bytes()).assert_ok();
    node.scratch().path("unlock")
}

fn nodes<const COUNT: usize>(test_interval: &str) -> [Node; COUNT] {
    cluster::nodes().map(|node| {
        let program = set_command(&node, WORKS).display().to_string();
        node.with_environment(vec![
            ("COFFERD_UNLOCK_COMMAND".into(), program),
            ("COFFERD_UNLOCK_TEST_INTERVAL".into(), test_interval.into()),
        ])
    })
}

/// Starts a cluster with autolock, and returns its daemon and its unlock key.
fn start_autolocked(node: &Node) -> (Daemon<'_>, String) {
    let daemon = node.start();
    node.coffer(&["cluster", "init", "--autolock"]).assert_success();
    assert_eq!(copies(node), ["1"]);
    (daemon, node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok_trimmed())
}

/// Returns the versions of which a node has a copy.
fn copies(node: &Node) -> Vec<String> {
    let files = fs::read_dir(node.state_dir().join("cluster")).unwrap().flatten();
    let names = files.map(|file| file.file_name().into_string().unwrap());
    names.filter_map(|name| Some(name.strip_prefix("unlock-key.")?.to_owned())).collect()
}

fn disk_version(node: &Node) -> Option<u32> {
    DiskKey::lock_version(&fs::read(node.state_dir().join("cluster/disk.key")).unwrap()).unwrap()
}

#[track_caller]
fn wait_for_copies(node: &Node, versions: &[&str]) {
    wait_until(&format!("the copies are {versions:?}"), || copies(node) == versions);
}

/// Waits until the status contains `text`, and returns the status.
#[track_caller]
fn wait_for_status(node: &Node, text: &str) -> String {
    let mut status = String::new();
    wait_until(text, || {
        status = node.coffer(&["status"]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
        status.contains(text)
    });
    status
}

#[track_caller]
fn wait_until_ready(node: &Node) {
    wait_for_status(node, "this manager unlocks itself");
}

fn type_key(node: &Node, key: &str) {
    node.coffer_with_input(&["cluster", "unlock"], key.as_bytes()).assert_ok();
}

fn is_hanging(node: &Node) -> bool {
    !processes::find_by_argument(&format!("{}/unlock.hangs", node.scratch().name())).is_empty()
}

fn markers(key: &str) -> [Marker; 2] {
    [
        Marker::from_bytes(key.as_bytes()),
        Marker::from_bytes(UnlockKey::parse(key).ok().unwrap().expose()),
    ]
}

#[test]
#[ignore = "slow: run .ci/run"]
fn unlock_key_copies_follow_roles_and_rotations() {
    let [first, joined, promoted] = &nodes("24h");
    let _daemons = (first.start_cluster(), promoted.start());
    let id = cluster::add_worker(promoted, first);
    first.coffer(&["cluster", "update", "--autolock=true"]).assert_success();
    assert_eq!(copies(first), ["1"]);
    assert!(copies(promoted).is_empty());
    let daemon = joined.start();
    cluster::join(joined, first, &cluster::token(first, "manager"));
    wait_for_copies(joined, &["1"]);
    wait_until("two managers vote", || cluster::voters(first) == 2);
    first.coffer(&["node", "promote", &id]).assert_success();
    wait_for_copies(promoted, &["1"]);
    wait_until("three managers vote", || cluster::voters(first) == 3);

    // One manager misses a rotation.
    daemon.kill();
    cluster::wait_for_write(promoted);
    promoted.coffer(&ROTATE).assert_success();
    let _daemon = joined.start();
    for node in [first, joined, promoted] {
        wait_for_copies(node, &["2"]);
    }
    wait_until("the automatic unlock is audited", || {
        first.coffer(&["audit", "--call", "unlock"]).stdout.contains("by the unlock command")
    });

    cluster::demote(first, &id);
    wait_for_copies(promoted, &[]);
    first.coffer(&["cluster", "update", "--autolock=false"]).assert_success();
    wait_for_copies(first, &[]);
    wait_for_copies(joined, &[]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn disk_keeps_its_copy_until_a_rotation_finishes() {
    let [node] = &nodes("24h");
    let (daemon, _) = start_autolocked(node);
    run_with_closed_stdout(node, &ROTATE);
    daemon.kill();
    let daemon = node.start();
    wait_for_status(node, "a new unlock key is pending");
    assert_eq!(copies(node), ["1"]);

    // A daemon that stops while it encrypts the new key must not switch to that key.
    set_command(node, &format!("[ $1 = decrypt ] && exec {WORKS}; {HANGS}"));
    std::thread::scope(|scope| {
        scope.spawn(|| node.coffer(&["cluster", "unlock-key"]));
        wait_until("the command hangs", || is_hanging(node));
        // This also waits for the command's processes to exit.
        daemon.kill();
    });
    let daemon = node.start();
    wait_until("the command hangs again", || is_hanging(node));
    daemon.stop();
    assert_eq!(disk_version(node), Some(1));
    set_command(node, WORKS);
    let _daemon = node.start();
    wait_for_copies(node, &["2"]);

    // A forced cluster keeps the copy, even if it cannot be created again.
    set_command(node, FAILS);
    node.coffer(&["cluster", "init", "--force-new-cluster", "--yes"]).assert_success();
    assert_eq!(copies(node), ["2"]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn broken_unlock_commands_warn_and_leak_nothing() {
    let [node] = &nodes("1s");
    let (daemon, key) = start_autolocked(node);
    let read_copy = || fs::read(node.state_dir().join("cluster/unlock-key.1")).unwrap();
    let before = read_copy();
    let markers = markers(&key);
    let echo = |encoder, code| format!("exec >&2; printf 'bad input: '; {encoder}; exit {code}");
    for (script, reason) in [
        (FAILS, "encrypt' failed (exit status: 3): No such device"),
        ("yes", "printed more than 64 KiB"),
        ("true", "encrypt' printed nothing"),
        ("yes >&2", "printed more than 64 KiB"),
        ("cat", "encrypt' printed the key unencrypted"),
        ("echo nonsense", "decrypt' did not print an unlock key"),
        (WRONG_KEY, "decrypt' printed the wrong key"),
        (&echo("cat", 4), "encrypt' failed (exit status: 4): bad input: [...]"),
        (&echo("base64", 5), "encrypt' failed (exit status: 5): bad input: [...]"),
    ] {
        set_command(node, script);
        let status = wait_for_status(node, reason);
        assert!(status.contains("would stay locked"), "{status}");
        assert!(!markers[0].is_in(status.as_bytes()), "{script}");
        assert_eq!(read_copy(), before, "{script}");
    }
    // The periodic test replaces a copy that no longer works. A background process does not block
    // it.
    set_command(node, &format!("tail -f \"$0.hangs\" & {OTHER_CIPHER}"));
    wait_until_ready(node);
    assert_ne!(read_copy(), before);
    daemon.kill();
    let daemon = node.start();
    wait_until_ready(node);
    daemon.kill();
    assert_eq!(files_with(&markers, node.scratch().dir()).0, [""; 0]);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn hanging_unlock_command_does_not_block_a_rotation() {
    let [node] = &nodes("24h");
    let (daemon, _) = start_autolocked(node);
    set_command(node, HANGS);
    let start = Instant::now();
    let rotated = node.coffer(&ROTATE);
    // The daemon gives up on the command after 30 seconds.
    assert!(start.elapsed() < Duration::from_secs(30), "waited {:?}", start.elapsed());
    assert!(rotated.code == Some(0) && rotated.stderr.contains("would stay locked"), "{rotated:?}");
    let key = rotated.stdout.trim().to_owned();
    assert_eq!(disk_version(node), Some(2));
    wait_for_status(node, "would stay locked");
    wait_until("the command hangs", || is_hanging(node));
    assert_eq!(processes_with(&markers(&key)), [""; 0]);
    wait_for_copies(node, &[]);
    daemon.kill();

    set_command(node, WORKS);
    let _daemon = node.start();
    wait_for_status(node, "the key must be entered once");
    type_key(node, &key);
    wait_for_copies(node, &["2"]);
}

#[test]
fn slow_unlock_command_keeps_running_while_the_disk_locks() {
    let [node] = &nodes("24h");
    let _daemon = node.start_cluster();
    let wait = "until grep -q 'disk is locked' \"${0%/*}/cofferd.err\"; do sleep 0.1; done";
    set_command(node, &format!("echo $1 >>\"$0.calls\"; {wait}; {WORKS}"));
    node.coffer(&["cluster", "update", "--autolock=true"]).assert_success();
    assert_eq!(copies(node), ["1"]);
    let calls = fs::read_to_string(node.scratch().path("unlock.calls")).unwrap();
    assert_eq!(calls, "encrypt\ndecrypt\n");
}

/// The command outlasts the time after which a silent worker counts as down.
#[test]
#[ignore = "slow: run .ci/run"]
fn promotion_waits_for_a_slow_unlock_command() {
    let [first, promoted] = &nodes("24h");
    let _first = start_autolocked(first);
    set_command(promoted, &format!("[ $1 = decrypt ] || sleep 24; {WORKS}"));
    let daemon = promoted.start();
    let id = cluster::add_worker(promoted, first);
    first.coffer(&["node", "promote", &id]);
    wait_until("the node is a manager", || {
        assert!(!cluster::listed_status(first, &id).starts_with("Down"));
        promoted.state_dir().join("cluster/keyring").exists()
    });
    daemon.kill();
    assert_eq!(copies(promoted), ["1"]);
    let _promoted = promoted.start();
    wait_until_ready(promoted);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn new_manager_unlocks_itself_after_an_immediate_crash() {
    let [first, joined, promoted] = &nodes("24h");
    let _first = start_autolocked(first);
    let slow_tpm = format!("[ $1 = decrypt ] || sleep 1; {WORKS}");

    set_command(joined, &slow_tpm);
    let daemon = joined.start();
    cluster::join(joined, first, &cluster::token(first, "manager"));
    daemon.kill();
    assert_eq!(copies(joined), ["1"]);
    let _joined = joined.start();
    wait_until_ready(joined);
    wait_until("two managers vote", || cluster::voters(first) == 2);

    set_command(promoted, &slow_tpm);
    let daemon = promoted.start();
    let id = cluster::add_worker(promoted, first);
    first.coffer(&["node", "promote", &id]).assert_success();
    daemon.kill();
    assert_eq!(copies(promoted), ["1"]);
    let _promoted = promoted.start();
    wait_until_ready(promoted);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn hanging_unlock_command_does_not_prevent_a_join() {
    let [first, joined] = &nodes("24h");
    set_command(joined, HANGS);
    let _daemons = (start_autolocked(first), joined.start());
    cluster::join(joined, first, &cluster::token(first, "manager"));
    wait_until("two managers vote", || cluster::voters(first) == 2);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn locked_manager_retries_after_its_command_times_out() {
    let [node] = &nodes("24h");
    start_autolocked(node).0.kill();
    set_command(node, HANGS);
    let daemon = node.start();
    wait_until("the command hangs", || is_hanging(node));
    set_command(node, WORKS);
    wait_until("it times out", || daemon.log().contains("decrypt' did not finish within 30 s"));
    wait_until("its child is killed", || !is_hanging(node));
    wait_until_ready(node);
}

#[test]
fn manual_unlock_works_regardless_of_unlock_command() {
    let [node] = &nodes("24h");
    let (daemon, key) = start_autolocked(node);
    daemon.kill();
    set_command(node, WRONG_KEY);
    let daemon = node.start();
    assert!(wait_for_status(node, "printed the wrong key").contains("this manager is locked"));
    daemon.stop();

    set_command(node, HANGS);
    let daemon = node.start();
    wait_until("the command hangs", || is_hanging(node));
    set_command(node, WORKS);
    type_key(node, &key);
    wait_until("the command is killed", || !is_hanging(node));
    wait_until_ready(node);
    assert!(!daemon.log().contains("did not finish"));
    daemon.kill();

    // Without the command, only a manually entered key may unlock the disk.
    let mut command = node.cofferd();
    command.env_remove("COFFERD_UNLOCK_COMMAND");
    let _daemon = Daemon::start(node, command);
    type_key(node, &key);
    wait_for_copies(node, &[]);
    assert!(!wait_for_status(node, "Healthy").contains("stay locked"));
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn unlock_command_that_others_can_modify_is_not_run() {
    needs::root();
    let [node] = &nodes("1s");
    for args in [["--unlock-command", "unlock"], ["--unlock-test-interval", "0s"]] {
        assert_eq!(Run::execute(node.cofferd().args(args), b"").code, Some(125), "{args:?}");
    }
    let _daemon = start_autolocked(node);
    let [link, dir, program] = ["unlock", "bin", "bin/real"].map(|name| node.scratch().path(name));
    let chmod = |path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    let wait_for_refusal = |path: &PathBuf| {
        wait_for_status(node, &format!("other users can modify {} ", path.display()));
    };
    fs::create_dir(&dir).unwrap();
    fs::rename(&link, &program).unwrap();
    wait_for_status(node, "cannot be run: No such file");
    symlink(&program, &link).unwrap();
    let parent = node.scratch().dir().to_owned();
    for (path, mode) in [(&program, 0o775), (&dir, 0o757), (&parent, 0o777)] {
        chmod(path, mode);
        wait_for_refusal(path);
        chmod(path, 0o755);
    }
    wait_until_ready(node);
    chown(&program, Some(65_534), None).unwrap();
    wait_for_refusal(&program);
}
