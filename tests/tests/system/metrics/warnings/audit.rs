//! Simulates a year of audit records, after which root on one manager tries to cover up an action.
//! Also tests failing audit sinks.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use coffer_audit::{Audit, Filter, Record, Settings, Span};
use coffer_core::access::Call;
use coffer_core::audit::{DAY_SECS, Log};
use coffer_manager::Files;
use coffer_storage::log::LogKey;
use coffer_tests::cluster::id;
use coffer_tests::wire::field;
use coffer_tests::{Node, Wire, faketime, wait_until};

use super::{WatchedNode, end_hold, form_cluster, wait_for_warning, wait_until_cleared};

const LOSS: &str = "the audit log '{log}' of manager";
const SINK: &str = "the audit {sink} of manager";

fn coffer(node: &Node, line: &str) -> coffer_tests::Run {
    node.coffer(&line.split(' ').collect::<Vec<_>>())
}

fn create(node: &Node, name: &str) {
    wait_until(name, || {
        let run = node.coffer_with_input(&["secret", "create", name, "-"], b"value");
        run.code == Some(0) || run.stderr.contains("already exists")
    });
}

fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-aT").args([from, to]).status().unwrap().success());
}

/// Restarts all managers with their clocks `day` days ahead.
fn go_to_day(managers: &[WatchedNode<'_>], day: i64) {
    managers.iter().for_each(WatchedNode::kill);
    managers.iter().for_each(|manager| faketime::step(manager.node, day * 86_400));
    managers.iter().for_each(|manager| manager.restart(&[]));
    end_hold(managers[0].node);
}

/// Opens a stopped manager's audit log with its disk key.
fn open_audit(node: &Node, keep_secs: u64) -> Audit {
    let files = Files::read(&node.state_dir().join("cluster"), None).unwrap();
    let key = LogKey { context: files.membership.context(), disk_key: Arc::new(files.disk_key) };
    coffer_manager::audit::open(&files.dir, &key, Settings { keep_secs, ..Settings::default() })
        .unwrap()
}

/// Rewrites the change log as a valid chain that blames every removal on another user. Also rolls
/// back the read log and deletes the log of other calls.
fn tamper(node: &Node, old_copy: &Path) {
    let span = Span { from: 0, is_backwards: false, limit: usize::MAX };
    let page = open_audit(node, 999 * DAY_SECS)
        .chain(Log::Changes)
        .unwrap()
        .page(&Filter::default(), span)
        .unwrap();
    let dir = node.state_dir().join("cluster/audit");
    fs::remove_dir_all(&dir).unwrap();
    fs::remove_file(dir.with_extension("mark")).unwrap();
    fs::create_dir(&dir).unwrap();
    ["reads", "reads.mark"].iter().for_each(|name| copy(&old_copy.join(name), &dir.join(name)));
    let forge = |mut record: Record| {
        record.actor.uid += 1_000 * u32::from(record.actor.call == Call::SecretsRemove.number());
        Record { index: record.index.max(1), ..record }
    };
    let filler = (1..page.first).map(|_| page.records[0].clone());
    open_audit(node, 999 * DAY_SECS)
        .record_applied(filler.chain(page.records.clone()).map(forge).collect());
}

// Covers case 55 in docs/attacks.md.
#[test]
#[ignore = "needs libfaketime: run .ci/run"]
fn audit_tampering_on_one_manager_is_detected_by_others() {
    let nodes = faketime::nodes::<3>();
    let managers = form_cluster(&nodes, &[]);
    let [honest, other, compromised] = &nodes;
    let cursor = honest.scratch().path("cursor");
    let old_copy = compromised.scratch().path("older");
    let follow_command = format!("audit --changes --node self --cursor-file {}", cursor.display());
    // Use long-lived certificates, so that none needs renewal during the test.
    coffer(honest, "cluster ca --rotate -q --cert-expiry 26280h").assert_ok();
    coffer(honest, &follow_command).assert_ok();
    (0..3).for_each(|number| create(honest, &format!("first-{number}")));
    for day in [75, 200, 375] {
        go_to_day(&managers, day);
        create(honest, &format!("day-{day}"));
        wait_until("the heads are published", || coffer(other, "audit checkpoint").code == Some(0));
    }
    wait_until("old records have expired on every manager", || {
        nodes
            .iter()
            .all(|node| coffer(node, "audit verify").stdout.matches(" dropped").count() >= 3)
    });
    let verified = coffer(other, "audit verify").assert_ok();
    assert!(verified.contains(" dropped") && !verified.contains("CHAIN BROKEN"), "{verified}");
    let late_read = coffer(honest, &follow_command);
    assert!(
        late_read.code == Some(1) && late_read.stderr.contains("dropped before they were read"),
        "{late_read:?}"
    );
    coffer(honest, &follow_command).assert_ok();

    copy(&compromised.state_dir().join("cluster/audit"), &old_copy);
    coffer(compromised, "cluster join-token -q manager").assert_ok();
    coffer(compromised, "secret rm day-75").assert_ok();
    let wire = Wire::of(compromised);
    (0..500).for_each(|_| drop(wire.call("/coffer.v1.Secrets/Remove", field(1, b"missing"))));
    let refused = coffer(honest, "audit --refused --call remove --format {{.Times}}").assert_ok();
    let times: Vec<u64> = refused.lines().map(|times| times.parse().unwrap()).collect();
    assert!(times.len() < 250 && times.iter().sum::<u64>() == 500, "{times:?}");
    let checkpoint = coffer(other, "audit checkpoint").assert_ok();
    other.coffer(&["audit", "verify", "--since", &checkpoint]).assert_ok();
    managers[2].stop();
    tamper(compromised, &old_copy);
    managers[2].restart(&[]);

    wait_for_warning(LOSS, &[&managers[0], &managers[1], &managers[2]]);
    let verified = honest.coffer(&[
        "audit",
        "verify",
        "--since",
        &checkpoint,
        "--format",
        "{{.Node}} {{.Intact}}",
    ]);
    let broken: Vec<_> =
        verified.stdout.lines().filter_map(|line| line.strip_suffix(" false")).collect();
    assert_eq!(
        (verified.code, broken),
        (Some(1), vec![id(compromised).as_str(); 3]),
        "{verified:?}"
    );
    for (log, problem) in
        [("changes", "was rewritten"), ("reads", "was cut off"), ("calls", "was cut off")]
    {
        assert!(
            verified.stderr.lines().any(|line| line.contains(log) && line.contains(problem)),
            "{verified:?}"
        );
    }
    // The forged record appears next to the real one, which is shown only once.
    let run = coffer(
        honest,
        "audit --since 365d --object day-75 --format {{.Call}},{{.UID}},{{.ObjectName}}",
    );
    let mut lines: Vec<_> = run.stdout.lines().filter(|line| !line.contains("Inspect")).collect();
    lines.sort_unstable();
    let expected = ["Create,0", "Remove,0", "Remove,1000"]
        .map(|call| format!("/coffer.v1.Secrets/{call},day-75"));
    assert_eq!(lines, expected);

    // The warning clears after a week, but a saved checkpoint still reveals the tampering.
    go_to_day(&managers, 383);
    wait_until_cleared(LOSS, &[&managers[0]]);
    wait_until("all managers respond", || coffer(honest, "audit verify").code == Some(0));
    let verified = honest.coffer(&["audit", "verify", "--since", &checkpoint]);
    let is_rewrite_report =
        |line: &str| line.starts_with("the audit log 'changes'") && line.contains("was rewritten");
    assert!(
        verified.code == Some(1) && verified.stderr.lines().any(is_rewrite_report),
        "{verified:?}"
    );
}

#[test]
fn unwritable_audit_sink_is_reported_and_catches_up() {
    let node = Node::for_test();
    let file = node.scratch().path("later/audit.jsonl");
    let watched = WatchedNode::start(&node, &["--audit-file", file.to_str().unwrap()]);
    coffer(&node, "cluster init").assert_ok();
    let secret = node.create_secret("db", b"value");
    wait_for_warning(SINK, &[&watched]);
    let is_flagged = || coffer(&node, "doctor --production").stdout.contains("none works on");
    assert!(is_flagged());
    fs::create_dir(file.parent().unwrap()).unwrap();
    wait_until_cleared(SINK, &[&watched]);
    assert!(!is_flagged());
    let checkpoint = coffer(&node, "audit checkpoint").assert_ok_trimmed();
    wait_until("the sink has the record and the checkpoint", || {
        fs::read_to_string(&file)
            .is_ok_and(|text| text.contains(&secret) && text.contains(&checkpoint))
    });
    let json = |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap();
    let sink_record = json(
        fs::read_to_string(&file).unwrap().lines().find(|line| line.contains(&secret)).unwrap(),
    );
    let cli_record = json(&coffer(&node, "audit --object db --format json").assert_ok());
    sink_record
        .as_object()
        .unwrap()
        .iter()
        .for_each(|(key, value)| assert_eq!(&cli_record[key], value, "{key}"));
}
