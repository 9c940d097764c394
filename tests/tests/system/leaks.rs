//! Checks that a secret value appears only where it was requested, and never on disk, in a log, or
//! in any process's arguments or environment.

mod rotation;
pub(crate) mod search;

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use coffer_tests::processes::find_by_argument;
use coffer_tests::{Daemon, Node, Scratch, wait_until};

use search::Marker;

// Covers case 57 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn values_do_not_leak_with_text_logs() {
    check_for_leaks("text");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn values_do_not_leak_with_json_logs() {
    check_for_leaks("json");
}

/// Starts the daemon with trace logging.
fn start_with_trace_logs<'a>(node: &'a Node, format: &str) -> Daemon<'a> {
    let mut command = node.cofferd();
    command.args(["--log-level", "trace", "--log-format", format]);
    Daemon::start(node, command)
}

fn check_for_leaks(format: &str) {
    let node = Node::for_test();
    let markers = [Marker::new(), Marker::new()];
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        // Scan continuously, because an argument or variable may exist only briefly.
        let watcher = scope.spawn(|| search::watch_processes(&markers, &is_over));
        let guard = StopWatcher(&is_over);
        run_value_lifecycle(&node, &markers, format);
        drop(guard);
        assert_eq!(watcher.join().unwrap(), Vec::<String>::new());
    });
}

/// A guard that stops the process watcher even if the test fails.
struct StopWatcher<'a>(&'a AtomicBool);

impl Drop for StopWatcher<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn run_value_lifecycle(node: &Node, markers: &[Marker; 2], format: &str) {
    let daemon = start_with_trace_logs(node, format);
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("by-stdin", markers[0].text().as_bytes());
    // Put the input file in a separate directory, which is not searched for leaks.
    let input_dir = Scratch::new();
    let file = input_dir.file("value", markers[1].text().as_bytes()).display().to_string();
    node.coffer(&["secret", "create", "by-file", &file]).assert_ok_trimmed();
    assert_no_leaks(node, markers, "after creating");
    read_in_task(node, markers);
    assert_no_leaks(node, markers, "while a task has it");
    daemon.kill();
    assert_no_leaks(node, markers, "after a kill");

    let daemon = start_with_trace_logs(node, format);
    wait_until("the task has read the values again", || {
        let out = node.coffer(&["service", "logs", "reader"]).stdout;
        markers.iter().all(|marker| out.contains(marker.text()))
    });
    node.coffer(&["service", "rm", "reader"]).assert_ok();
    node.coffer(&["secret", "rm", "by-stdin", "by-file"]).assert_ok();
    let name = node.scratch().name();
    wait_until("the task is gone", || {
        find_by_argument(name).iter().all(|pid| *pid == daemon.pid())
    });
    assert_no_leaks(node, markers, "after removing");
    assert!(daemon.log().contains("cluster created"), "there is a log to search");
    daemon.stop();
    assert_no_leaks(node, markers, "after shutdown");
}

/// Reads the values from a task, which proves that they were present and could have leaked.
fn read_in_task(node: &Node, markers: &[Marker; 2]) {
    let script = format!(
        "cat /run/secrets/by-stdin; echo; cat /run/secrets/by-file; echo; exec sleep 1000; : {}",
        node.scratch().name()
    );
    node.create_service("reader", &["by-stdin", "by-file"], &script);
    for marker in markers {
        let (out, _) = node.wait_for_logs("reader", marker.text());
        assert!(marker.is_in(out.as_bytes()));
    }
}

/// Searches all of the node's files, including the daemon's output, and all processes.
fn assert_no_leaks(node: &Node, markers: &[Marker], when: &str) {
    let (files, searched) = search::files_with(markers, node.scratch().dir());
    assert_eq!(files, Vec::<String>::new(), "{when}");
    assert!(searched > 0, "there are files to search");
    assert_eq!(search::processes_with(markers), Vec::<String>::new(), "{when}");
}

// Covers case 57 in docs/attacks.md.
#[test]
fn leak_search_finds_every_encoding() {
    let scratch = Scratch::new();
    let marker = Marker::new();
    for (index, form) in marker.encodings().iter().enumerate() {
        // Place the marker after a run of zeros and across a block boundary, as it might be in a
        // log file.
        let mut content = vec![0; 3 * 4096 - 7 + index];
        content.extend_from_slice(form);
        content.extend_from_slice(&[0; 9000]);
        let dir = scratch.path(&index.to_string());
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("file"), content).unwrap();
        let (matches, _) = search::files_with(&[Marker::new()], &dir);
        assert_eq!(matches.len(), 0, "a different marker should not match");
    }
    let (matches, searched) = search::files_with(std::slice::from_ref(&marker), scratch.dir());
    assert_eq!((matches.len(), searched), (marker.encodings().len(), marker.encodings().len()));
    assert_processes_are_searched(&marker);
}

fn assert_processes_are_searched(marker: &Marker) {
    let find = || search::processes_with(std::slice::from_ref(marker));
    let mut by_argument = Command::new("sh");
    by_argument.args(["-c", &format!("read line; : {}", marker.text())]);
    let mut by_variable = Command::new("sh");
    by_variable.args(["-c", "read line"]).env("COFFER_TEST_VALUE", marker.text());
    for (mut command, proc_file) in [(by_argument, "cmdline"), (by_variable, "environ")] {
        let mut child = command.stdin(std::process::Stdio::piped()).spawn().unwrap();
        let expected = format!("/proc/{}/{proc_file}", child.id());
        wait_until("the marker is found", || find().contains(&expected));
        drop(child.stdin.take());
        child.wait().unwrap();
    }
    assert_eq!(find(), Vec::<String>::new());
}
