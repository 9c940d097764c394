//! Checks that rejected and undecodable calls are audited too.

use std::process::Command;

use coffer_tests::wire::{field, varint};
use coffer_tests::{Node, Wire, needs, wait_until};
use serde_json::Value;
use tonic::Code;

/// Returns each record's call and outcome, oldest first, excluding audit queries.
fn records(node: &Node) -> Vec<(String, String)> {
    let output = node.coffer(&["audit", "tail", "-n", "1000", "--format", "json"]).assert_ok();
    let records = output.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let pairs = records.map(|record| (text(&record["Call"]), text(&record["Outcome"])));
    pairs.filter(|(call, _)| !call.contains("Audit/")).collect()
}

/// Returns the records once `cluster init` is among them. Records are written shortly after the
/// response.
fn initial_records(node: &Node) -> Vec<(String, String)> {
    let mut recorded = Vec::new();
    wait_until("cluster init is recorded", || {
        recorded = records(node);
        !recorded.is_empty()
    });
    recorded
}

// Covers case 58 in docs/attacks.md.
#[test]
fn rejected_and_undecodable_calls_are_audited() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = initial_records(&node).len();
    let wire = Wire::of(&node);
    let deeply_nested = varint(1000 << 3 | 3).repeat(1_000);
    let spec = field(1, &field(1, b"../canary"));
    let calls = [
        ("/coffer.v1.Secrets/Reveal", vec![], Code::Unimplemented),
        ("/coffer.v2.Secrets/Create", vec![], Code::Unimplemented),
        ("/coffer.v1.Secrets/Create", vec![0xff; 10], Code::Internal),
        ("/coffer.v1.Secrets/List", deeply_nested, Code::Internal),
        ("/coffer.v1.Secrets/Create", vec![], Code::InvalidArgument),
        ("/coffer.v1.Secrets/Create", field(1, &spec), Code::InvalidArgument),
        ("/coffer.v1.Secrets/Inspect", field(1, b"missing"), Code::NotFound),
        ("/coffer.v1.Secrets/Destroy", field(1, b"missing"), Code::NotFound),
        ("/coffer.v1.Services/Logs", field(1, b"missing"), Code::NotFound),
        ("/coffer.v1.Cluster/Init", vec![], Code::FailedPrecondition),
    ];
    for (count, (path, message, code)) in calls.into_iter().enumerate() {
        assert_eq!(wire.call_for_code(path, message), code, "{path}");
        let mut recorded = Vec::new();
        wait_until("the call is recorded", || {
            recorded = records(&node);
            recorded.len() > before + count
        });
        let (call, outcome) = recorded.last().expect("there are records");
        let expected_call = if code == Code::Unimplemented { "" } else { path };
        assert_eq!((call.as_str(), outcome), (expected_call, &format!("{code:?}")), "{recorded:?}");
    }
    assert_eq!(records(&node).len() - before, 10, "one record each");
    daemon.stop();
}

// Covers case 8 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn user_without_socket_access_leaves_no_audit_record() {
    needs::root();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let before = initial_records(&node);
    let (coffer, _) = coffer_tests::binaries::install_binaries(node.scratch());
    let mut command: Command = node.coffer_at(&coffer, &["secret", "ls"]);
    std::os::unix::process::CommandExt::uid(&mut command, 61_239);
    assert_eq!(coffer_tests::Run::execute(&mut command, b"").code, Some(1));
    assert_eq!(records(&node), before);
    daemon.stop();
}
