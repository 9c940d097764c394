//! Tests the daemon's threads, including how they shut down.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};

use coffer_tests::cluster::nodes;
use coffer_tests::http2::PREFACE;
use coffer_tests::stranger::{Stranger, node_port_addr};
use coffer_tests::{Node, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

#[test]
fn daemons_in_tests_have_several_worker_threads() {
    let node = Node::for_test();
    let daemon = node.start();
    let expected = std::env::var("TOKIO_WORKER_THREADS").map_or(4, |count| count.parse().unwrap());
    wait_until("all worker threads run", || {
        let threads = fs::read_dir(format!("/proc/{}/task", daemon.pid())).unwrap();
        let names =
            threads.filter_map(|entry| fs::read_to_string(entry.ok()?.path().join("comm")).ok());
        names.filter(|name| name.starts_with("tokio-")).count() >= expected
    });
    daemon.stop();
}

/// An anonymous connection runs on the low-priority runtime, but uses a timer from the main one.
#[test]
fn sigterm_with_open_anonymous_connections_does_not_panic() {
    let [node] = nodes::<1>();
    let daemon = node.start_cluster();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let connect = async |number| {
        let mut connection = Stranger::new(number).handshake(node_port_addr(&node)).await.unwrap();
        connection.write_all(PREFACE).await.unwrap();
        connection.flush().await.unwrap();
        // Wait for the server's first frame, which shows that it is handling the connection.
        connection.read_u8().await.unwrap();
        connection
    };
    let _connections: Vec<_> = (1..=8).map(|number| runtime.block_on(connect(number))).collect();
    daemon.stop();
}

#[test]
fn a_panic_in_the_daemons_log_fails_the_test() {
    let node = Node::for_test();
    let daemon = node.start();
    let log = node.scratch().path("cofferd.err");
    fs::write(log, "thread 'cofferd-nodes' panicked at src/lib.rs:1:1:\n").unwrap();
    let failure = catch_unwind(AssertUnwindSafe(|| daemon.stop())).unwrap_err();
    assert!(failure.downcast_ref::<String>().unwrap().starts_with("cofferd panicked"));
}

#[test]
fn signal_is_handled_whichever_thread_it_is_offered_to() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let handled = || daemon.log().matches("SIGHUP").count();
    for entry in fs::read_dir(format!("/proc/{}/task", daemon.pid())).unwrap() {
        let thread = entry.unwrap().file_name().to_string_lossy().parse().unwrap();
        let before = handled();
        // The signal goes to the whole process, but the kernel prefers this thread. The call fails
        // if the thread has exited.
        if kill_process(Pid::from_raw(thread).unwrap(), Signal::HUP).is_ok() {
            wait_until("the daemon logs the signal", || handled() > before);
        }
    }
    daemon.stop();
}
