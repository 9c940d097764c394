//! The daemon's threads, and how they stop.

use std::fs;

use tests::Node;

#[test]
fn daemons_in_tests_have_several_worker_threads() {
    let Some(node) = Node::for_test() else { return };
    let daemon = node.start();
    let wanted = std::env::var("TOKIO_WORKER_THREADS").map_or(4, |count| count.parse().unwrap());
    tests::wait_until("all worker threads run", || {
        let threads = fs::read_dir(format!("/proc/{}/task", daemon.pid())).unwrap();
        let names =
            threads.filter_map(|one| fs::read_to_string(one.ok()?.path().join("comm")).ok());
        names.filter(|name| name.starts_with("tokio-")).count() >= wanted
    });
    daemon.end();
}
