//! Tests each row of `tests/src/warnings.rs`. A test creates the real condition, checks that every
//! kind of node keeps reporting it, and then checks that the warning clears.

mod audit;
mod certificates;
mod delivery;
mod disks;
mod divergence;
mod doctor;
mod forced;
mod losses;
mod membership;
mod rotation;
mod services;
mod slow;
mod small_clusters;
mod stored;
mod time;
mod unlock;
mod webhook;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use coffer_tests::cluster::{join, token};
use coffer_tests::http::try_http_get;
use coffer_tests::node::unique_address;
use coffer_tests::warnings::{WARNINGS, Warning};
use coffer_tests::{Daemon, Node, faketime, wait_until, wait_until_stable};
use rustix::process::Signal;
use serde_json::Value;

use crate::metrics::alerts::ScrapeHistory;

/// How long a warning must persist.
const MIN_DURATION: Duration = Duration::from_secs(1);

/// A node whose status and metrics the test polls.
struct WatchedNode<'a> {
    node: &'a Node,
    metrics: String,
    daemon: RefCell<Option<Daemon<'a>>>,
    pages: RefCell<ScrapeHistory>,
    since: Instant,
}

impl<'a> WatchedNode<'a> {
    /// Starts a node's daemon with extra arguments.
    #[track_caller]
    fn start(node: &'a Node, args: &[&str]) -> Self {
        let watched = Self {
            node,
            metrics: unique_address(),
            daemon: RefCell::default(),
            pages: RefCell::default(),
            since: Instant::now(),
        };
        watched.restart(args);
        watched
    }

    /// Starts the daemon again.
    #[track_caller]
    fn restart(&self, args: &[&str]) {
        let mut command = self.node.cofferd();
        command.args(["--metrics-addr", &self.metrics]).args(args);
        self.daemon.replace(Some(Daemon::start(self.node, command)));
    }

    fn kill(&self) {
        self.daemon.take().expect("the daemon is running").kill();
    }

    fn signal(&self, signal: Signal) {
        self.daemon.borrow().as_ref().expect("the daemon is running").signal(signal);
    }

    fn stop(&self) {
        self.daemon.take().expect("the daemon is running").stop();
    }

    /// Returns each warning's text and whether it is urgent. Also checks that each has a hint and
    /// that the exit code matches.
    #[track_caller]
    fn warnings(&self) -> Vec<(String, bool)> {
        let run = self.node.coffer(&["status", "--format", "json"]);
        let status: Value = serde_json::from_str(&run.stdout).unwrap_or_default();
        let reported = status["Warnings"].as_array().cloned().unwrap_or_default();
        let warnings = reported.iter().map(|warning| {
            assert!(warning["Hint"].as_str().is_some_and(|hint| !hint.is_empty()), "{run:?}");
            (warning["Text"].as_str().unwrap_or_default().to_owned(), warning["Urgent"] == true)
        });
        let warnings: Vec<_> = warnings.collect();
        let is_urgent = warnings.iter().any(|(_, is_urgent)| *is_urgent);
        assert_eq!(run.code, Some(if is_urgent { 2 } else { 0 }), "{run:?}");
        warnings
    }

    fn reports(&self, row: &Warning) -> bool {
        self.warnings().iter().any(|(text, urgent)| row.matches(text) && *urgent == row.is_urgent)
    }

    /// Returns whether `coffer doctor` reports the same warning on this node.
    fn doctor_reports(&self, row: &Warning) -> bool {
        let state_dir = self.node.state_dir();
        let state_dir = state_dir.to_str().expect("test paths are UTF-8");
        let run = self.node.coffer(&["doctor", "--format", "json", "--state-dir", state_dir]);
        let report: Value = serde_json::from_str(&run.stdout).unwrap_or_default();
        let grade = if row.is_urgent { "bad" } else { "poor" };
        report["Findings"].as_array().is_some_and(|findings| {
            findings.iter().any(|finding| {
                finding["Grade"] == grade
                    && row.matches(finding["Message"].as_str().unwrap_or_default())
            })
        })
    }

    /// Scrapes the node and returns the alerts that are firing.
    fn alerts(&self) -> Vec<String> {
        let page = try_http_get(&self.metrics, "/metrics").map(|response| response.body);
        // Use the node's own clock, which a test may have shifted.
        let now = faketime::now(self.node);
        let mut pages = self.pages.borrow_mut();
        pages.add(now, page);
        pages.firing()
    }

    /// Returns the firing alerts, except `CofferDiskSlow`, which a slow test machine can trigger.
    fn relevant_alerts(&self) -> Vec<String> {
        let mut alerts = self.alerts();
        alerts.retain(|alert| alert != "CofferDiskSlow");
        alerts
    }
}

/// Waits until all `nodes` report the warning, its alerts fire, and it has persisted for a while.
#[track_caller]
fn wait_for_warning(text: &str, nodes: &[&WatchedNode<'_>]) {
    let row = Warning::find(text);
    let is_reported = || nodes.iter().all(|node| node.reports(row));
    wait_until(row.text, is_reported);
    let unhealthy = row.is_urgent.then_some("CofferUnhealthy");
    let expected: BTreeSet<&str> = row.alerts.iter().copied().chain(unhealthy).collect();
    wait_until(&format!("{}: {expected:?}", row.text), || {
        let firing: BTreeSet<_> = nodes.iter().flat_map(|node| node.alerts()).collect();
        expected.iter().all(|alert| firing.contains(*alert))
    });
    wait_until_stable(row.text, MIN_DURATION, is_reported);
    wait_until(&format!("the doctor: {}", row.text), || {
        nodes.iter().all(|node| node.doctor_reports(row))
    });
    wait_until("all nodes report the same warnings", || {
        let kind_sets: BTreeSet<_> = nodes.iter().map(|node| matching_rows(node)).collect();
        kind_sets.len() == 1
    });
}

/// Returns the table rows that match a node's current warnings.
#[track_caller]
fn matching_rows(node: &WatchedNode<'_>) -> BTreeSet<&'static str> {
    let row = |text: &str| {
        let row = WARNINGS.iter().find(|row| row.matches(text));
        row.unwrap_or_else(|| panic!("{text} has no row in tests/src/warnings.rs")).text
    };
    // Exclude this warning, because each manager reports it only about itself.
    let is_shared = |text: &&str| *text != "this manager cannot serve reads";
    node.warnings().iter().map(|(text, _)| row(text)).filter(is_shared).collect()
}

/// Waits until none of `nodes` reports the warning.
#[track_caller]
fn wait_until_cleared(text: &str, nodes: &[&WatchedNode<'_>]) {
    let row = Warning::find(text);
    wait_until(&format!("the warning clears: {}", row.text), || {
        !nodes.iter().any(|node| node.reports(row))
    });
}

/// Starts the nodes and forms a cluster, initialized by the first.
#[track_caller]
fn form_cluster<'a>(nodes: &'a [Node], args: &[&str]) -> Vec<WatchedNode<'a>> {
    let watched: Vec<_> = nodes.iter().map(|node| WatchedNode::start(node, args)).collect();
    join_all(nodes);
    watched
}

/// Forms a cluster from nodes that are already running.
#[track_caller]
fn join_all(nodes: &[Node]) {
    nodes[0].coffer(&["cluster", "init"]).assert_ok();
    let token = token(&nodes[0], "manager");
    for node in &nodes[1..] {
        join(node, &nodes[0], &token).assert_ok();
    }
    wait_until("all managers are voters", || {
        coffer_tests::cluster::voters(&nodes[0]) == nodes.len()
    });
}

/// Waits for the hold that follows a jump in time, and ends it.
#[track_caller]
fn end_hold(node: &Node) {
    wait_until("the hold has begun and can be ended", || {
        node.coffer(&["cluster", "time", "--end-hold"]).stdout.contains("The hold has ended")
    });
}
