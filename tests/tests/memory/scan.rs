//! Scans the memory of the daemon and its task helpers for secret values.

use std::fs;
use std::hint::black_box;

use coffer_tests::trace::{MemoryMatch, may_read_memory_of, random_text};
use coffer_tests::{Daemon, Node, Run, Trace, needs, wait_until, wait_until_none};
use data_encoding::HEXLOWER;

/// The value sizes to test: a short password, just over a page, and close to the maximum.
const SIZES: [usize; 3] = [40, 5_000, 500_000];

/// Starts a daemon whose memory we can read.
pub(crate) fn start_readable_daemon<'a>(node: &'a Node) -> Daemon<'a> {
    needs::root();
    let daemon = node.start_cluster();
    assert!(may_read_memory_of(daemon.pid()), "this test needs CAP_SYS_PTRACE");
    daemon
}

/// Finds a trace in the daemon and its helpers, excluding the tasks themselves.
pub(crate) fn find_traces(daemon: &Daemon<'_>, trace: &Trace) -> Vec<MemoryMatch> {
    let exe_path = |pid: u32| fs::read_link(format!("/proc/{pid}/exe")).ok();
    let daemon_exe = exe_path(daemon.pid()).expect("the daemon should be running");
    let helpers = daemon.process_tree().into_iter().map(|process| process.pid);
    let helpers = helpers.filter(|pid| exe_path(*pid).as_ref() == Some(&daemon_exe));
    // Ignore helpers that have exited in the meantime.
    helpers.flat_map(|pid| trace.matches_in(pid).unwrap_or_default()).collect()
}

/// Waits until no trace remains, which allows time for the connection to close and free its
/// buffers.
#[track_caller]
fn assert_no_traces(daemon: &Daemon<'_>, trace: &Trace, phase: &str) {
    wait_until_none(&format!("traces of the value {phase}"), || find_traces(daemon, trace));
}

/// Asserts that the value is present in guarded pages and nowhere else.
#[track_caller]
fn assert_only_in_guarded_pages(daemon: &Daemon<'_>, trace: &Trace, phase: &str) {
    let mut matches = Vec::new();
    wait_until_none(&format!("traces of the value outside guarded pages {phase}"), || {
        matches = find_traces(daemon, trace);
        matches.iter().filter(|hit| !hit.is_guarded).cloned().collect()
    });
    assert!(!matches.is_empty(), "{phase}: the scan should find the value");
}

fn assert_refused(run: Run, text: &str) {
    assert_eq!(run.code, Some(1), "{run:?}");
    assert!(run.stderr.contains(text), "{run:?}");
}

// Covers case 37 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn api_calls_leave_no_value_in_memory() {
    let node = Node::for_test();
    let daemon = start_readable_daemon(&node);
    for size in SIZES {
        let trace = Trace::new();
        let value = trace.value(size);
        let assert_erased =
            |phase: &str| assert_no_traces(&daemon, &trace, &format!("({size} bytes) {phase}"));
        let run_with_value = |args: &[&str]| node.coffer_with_input(args, &value);
        run_with_value(&["secret", "create", "db", "-"]).assert_ok();
        assert_erased("after creating");
        run_with_value(&["secret", "rotate", "db", "-"]).assert_ok();
        assert_erased("after rotating to the same value");
        run_with_value(&["secret", "rotate", "--force", "db", "-"]).assert_ok();
        run_with_value(&["secret", "rotate", "--activate=false", "--label", "blue", "db", "-"])
            .assert_ok();
        assert_erased("after rotating");
        assert_refused(run_with_value(&["secret", "create", "db", "-"]), "already exists");
        assert_refused(run_with_value(&["secret", "create", "not*a*name", "-"]), "invalid name");
        assert_refused(run_with_value(&["secret", "rotate", "missing", "-"]), "not found");
        assert_erased("after rejected requests");
        assert_eq!(
            node.coffer(&["secret", "read", "db"]).assert_ok(),
            String::from_utf8_lossy(&value)
        );
        assert_erased("after its value was read");
        node.coffer(&["secret", "ls"]).assert_ok();
        node.coffer(&["secret", "inspect", "db"]).assert_ok();
        node.coffer(&["secret", "rollback", "db"]).assert_ok();
        assert_erased("after reading and rolling back");
        node.coffer(&["secret", "destroy", "-f", "--version", "3", "db"]).assert_ok();
        node.coffer(&["secret", "rm", "db"]).assert_ok();
        assert_erased("after removing");
        exercise_configs(&node, &value);
        assert_erased("after a config was shown and removed");
    }
    daemon.stop();
}

/// Exercises configs, whose values also pass through memory in responses.
fn exercise_configs(node: &Node, value: &[u8]) {
    node.coffer_with_input(&["config", "create", "c", "-"], value).assert_ok();
    node.coffer_with_input(&["config", "rotate", "--force", "c", "-"], value).assert_ok();
    assert!(node.coffer(&["config", "inspect", "c"]).assert_ok().len() > value.len());
    node.coffer(&["config", "ls"]).assert_ok();
    node.coffer(&["config", "rm", "c"]).assert_ok();
}

// Covers case 37 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn batch_create_and_key_rotation_leave_no_plaintext() {
    let node = Node::for_test();
    let daemon = start_readable_daemon(&node);
    let trace = Trace::new();
    let dir = node.scratch().path("many");
    fs::create_dir(&dir).unwrap();
    for index in 0..100 {
        fs::write(dir.join(format!("s{index}")), trace.value(30 + index * 100)).unwrap();
    }
    node.coffer(&["secret", "create", "--from-dir", dir.to_str().unwrap()]).assert_ok();
    assert_no_traces(&daemon, &trace, "after a batch");
    let keyring = node.state_dir().join("cluster/keyring");
    let before = fs::read(&keyring).unwrap();
    node.coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    wait_until("the data key has been rotated", || {
        let current = fs::read(&keyring).unwrap();
        current != before && current.len() == before.len()
    });
    assert_no_traces(&daemon, &trace, "after every value was re-encrypted");
    daemon.stop();
}

// Covers case 37 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn task_secrets_stay_only_in_guarded_pages() {
    needs::fuse();
    let node = Node::for_test();
    let daemon = start_readable_daemon(&node);
    let first = Trace::new();
    let second = Trace::new();
    let third = Trace::new();
    node.coffer_with_input(&["secret", "create", "db", "-"], &first.value(70_000)).assert_ok();
    // The task repeatedly prints the file's length, which identifies the version.
    let script = "while :; do wc -c < /run/secrets/db; sleep 0.1; done";
    let create_args = ["service", "create", "-q", "-d", "--name", "web", "--secret", "db", "--"];
    node.coffer(&[&create_args[..], &["sh", "-c", script]].concat()).assert_ok();
    node.wait_for_logs("web", "70000");
    assert_only_in_guarded_pages(&daemon, &first, "while a task reads it");
    node.coffer_with_input(&["secret", "rotate", "db", "-"], &second.value(80_000)).assert_ok();
    node.wait_for_logs("web", "80000");
    assert_only_in_guarded_pages(&daemon, &second, "after a live rotation");
    // The daemon keeps the previous version for reads in progress, but must erase older ones.
    node.coffer_with_input(&["secret", "rotate", "db", "-"], &third.value(90_000)).assert_ok();
    node.wait_for_logs("web", "90000");
    assert_only_in_guarded_pages(&daemon, &third, "after it was rotated again");
    assert_no_traces(&daemon, &first, "that the task no longer holds");
    node.coffer(&["service", "rm", "web"]).assert_ok();
    assert_no_traces(&daemon, &second, "in the previous version, after the task has stopped");
    assert_no_traces(&daemon, &third, "after the task has stopped");
    node.coffer(&["secret", "rm", "db"]).assert_ok();
    daemon.stop();
}

/// The task's init process reads the value in order to pass it to the command, and must then erase
/// its own copy.
#[test]
#[ignore = "needs root: run .ci/run"]
fn env_secret_is_erased_from_helper_processes() {
    needs::fuse();
    let node = Node::for_test();
    let daemon = start_readable_daemon(&node);
    // Use text, because an environment variable cannot hold arbitrary bytes.
    let trace = Trace::from_bytes(random_text().repeat(9).as_bytes());
    node.coffer_with_input(&["secret", "create", "db", "-"], &trace.value(70_000)).assert_ok();
    let create_args =
        ["service", "create", "-q", "-d", "--name", "web", "--secret", "source=db,env=DB"];
    let command = ["--", "sh", "-c", "echo ${#DB}; exec sleep 1000"];
    node.coffer(&[&create_args[..], &command].concat()).assert_ok();
    node.wait_for_logs("web", "70000");
    assert_only_in_guarded_pages(&daemon, &trace, "while a command has it in its environment");
    daemon.stop();
}

/// Guards against the other tests passing only because the scanner is broken.
// Covers case 37 in docs/attacks.md.
#[test]
fn scanner_finds_fragments_in_any_encoding() {
    let trace = Trace::new();
    let value = trace.value(300);
    let pid = std::process::id();
    let hexadecimal: String = HEXLOWER.encode(&value);
    let pieces = [value[3..18].to_vec(), value[100..117].to_vec(), hexadecimal[7..22].into()];
    for (index, piece) in pieces.iter().enumerate() {
        for shift in 0..8 {
            let mut memory = vec![0_u8; 64];
            memory[shift..shift + piece.len()].copy_from_slice(piece);
            assert!(trace.find_in(&memory).is_some(), "piece {index} at {shift}");
            assert!(Trace::new().find_in(&memory).is_none(), "an unrelated trace should not match");
        }
    }
    if may_read_memory_of(pid) {
        let matches = trace.matches_in(pid).unwrap();
        assert!(matches.iter().any(|hit| hit.region.contains("heap") || !hit.is_guarded));
        let guarded = Trace::new();
        let length = value.len();
        let pages = coffer_memory::Guarded::filled(length, |bytes| {
            bytes.copy_from_slice(&guarded.value(length));
        });
        let pages = pages.unwrap();
        let matches = guarded.matches_in(pid).unwrap();
        assert_eq!(matches.iter().any(|hit| hit.is_guarded), pages.is_locked(), "{matches:?}");
    }
    black_box(value);
}
