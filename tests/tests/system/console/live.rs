//! The overview, and how open pages report changes, outages and expired logins.

use std::time::{Duration, Instant};

use coffer_tests::console::{Console, EventStream};
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{Node, cluster, wait_until};
use rustix::process::Signal;

use crate::access::people::{Person, as_root, serving_nodes, words};

const LIVE: &str = ">Live<";
const CONNECTED: &str = ">Connected<";
const OUTDATED: &str = "There may be changes";

/// Opens a stream, and waits until it has sent `text`.
#[track_caller]
fn open(console: &Console, path: &str, text: &str) -> EventStream {
    let mut stream = console.stream(path);
    stream.wait_for(text);
    stream
}

#[track_caller]
fn assert_shows_within_two_seconds(stream: &mut EventStream, text: &str) -> String {
    let start = Instant::now();
    let event = stream.wait_for(text);
    assert!(start.elapsed() < Duration::from_secs(2), "{text:?} took {:?}", start.elapsed());
    event
}

fn expiring_secret(node: &Node, name: &str, days: u32) {
    let line = format!("secret create --expires {days}d {name} -");
    node.coffer_with_input(&words(&line), b"value").assert_ok();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn overview_updates_within_permissions_without_polling() {
    let [node, worker] = serving_nodes();
    let _daemons = (node.start_cluster(), worker.start());
    let ann = Person::new("ann").invited(&node, "--role reader --names shop-*");
    let root = Console::start(&node);
    let team = Console::run(ann.coffer_command("console"));
    let mut overview = open(&root, "live-overview", LIVE);
    assert!(overview.received.contains("The cluster is healthy"), "{}", overview.received);
    let mut list = open(&team, "live?kind=secret&after=0", ">ann<");
    let _second_tab = open(&team, "live", CONNECTED);

    cluster::add_worker(&worker, &node);
    overview.wait_for("Worker");
    ann.coffer("access request developer shop-* --for 1h --reason x").assert_ok();
    overview.wait_for("ann Asks for developer on shop-*");
    for days in 1..=7 {
        expiring_secret(&node, &format!("bank-{days}"), 100 * (8 - days));
    }
    overview.wait_for("All certificates bank-7 Secret in 100 days bank-6");
    assert_holds_for("another team's changes are not reported", Duration::from_secs(1), || {
        !list.next_event().unwrap().contains(OUTDATED)
    });
    expiring_secret(&node, "shop-key", 900);
    list.wait_for(OUTDATED);
    wait_until("there is one record for each console and one for the overview", || {
        as_root(&node, "audit tail -n 1000").to_lowercase().matches("monitor").count() == 3
    });

    let dir = node.scratch().path("issued");
    as_root(&node, &format!("cert issue -o {} --ttl 20d --service bank-mail", dir.display()));
    assert!(root.get("overview").text().contains("Certificate issued by hand in 20 days bank-7"));
    let page = team.get("overview").text();
    assert!(page.contains("Permission needed") && page.contains("shop-key"), "{page}");
    assert!(!page.contains("bank-") && !page.contains("Worker"), "{page}");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn console_follows_logout_login_and_expiry() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let ann = Person::new("ann").invited(&node, "--role auditor --names *");
    let console = Console::run(ann.coffer_command("console"));
    let mut overview = open(&console, "live-overview", LIVE);

    ann.coffer("logout").assert_ok();
    let banner = assert_shows_within_two_seconds(&mut overview, "Logged out");
    assert!(banner.contains("data-stale") && banner.contains("coffer login"), "{banner}");
    let page = console.get("overview");
    assert!(page.status == 401 && page.body.contains("live-retry"), "{page:?}");
    let mut error_page = open(&console, "live-retry", "Logged out");

    ann.coffer("login").assert_ok();
    error_page.wait_for("event: reload");
    assert_eq!(console.get("overview").status, 200);
    let mut tab = open(&console, "live", CONNECTED);
    as_root(&node, "access update ann --for 2s");
    let deadline = Instant::now() + Duration::from_secs(2 + 2);
    tab.wait_for("data-stale");
    assert!(Instant::now() < deadline, "the expiry was reported late");
}

#[test]
fn console_reports_and_survives_a_frozen_or_killed_manager() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let console = Console::start(&node);
    assert_eq!(console.get("overview").status, 200);
    daemon.kill();
    let daemon = node.start();
    assert_eq!(console.get("overview").status, 200, "an idle connection is replaced");

    let mut tab = open(&console, "live", CONNECTED);
    daemon.signal(Signal::STOP);
    assert_shows_within_two_seconds(&mut tab, "The manager is not responding");
    daemon.signal(Signal::CONT);
    tab.wait_for(CONNECTED);

    daemon.kill();
    assert_shows_within_two_seconds(&mut tab, "data-stale");
    assert_eq!(console.get("overview").status, 503);
    let _daemon = node.start();
    assert!(!tab.wait_for(OUTDATED).contains("data-stale"));
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn lost_managers_appear_and_the_console_fails_over() {
    let nodes = serving_nodes::<3>();
    let mut daemons = cluster::form(&nodes);
    let ann = Person::new("ann").invited(&nodes[0], "--role auditor --names *");
    let local = Console::start(&nodes[2]);
    let remote = Console::run(ann.coffer_command("console"));
    let mut tab = open(&remote, "live", CONNECTED);
    let mut overview = open(&local, "live-overview", LIVE);

    daemons.remove(0).kill();
    assert_shows_within_two_seconds(&mut overview, "Unreachable");
    tab.wait_for(OUTDATED);
    wait_until("another manager serves the warning and its hint", || {
        remote.get("overview").text().contains("is unreachable check cofferd")
    });

    let mut tab = open(&local, "live", CONNECTED);
    daemons.remove(0).kill();
    assert_shows_within_two_seconds(&mut tab, "cannot reach a majority");
    overview.wait_for("there is no leader");
    let page = local.get("overview").text();
    assert!(page.contains("Unreachable") && !page.contains("Expires next"), "{page}");
}
