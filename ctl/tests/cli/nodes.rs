//! Tests for joining, leaving, node commands and `coffer status`, using the fake daemon.

use crate::fake::{Fake, NODE};
use crate::support::Run;
use crate::verbs::{failed_run, successful_run};

#[test]
fn join_reads_token_from_flag_or_stdin() {
    let fake = Fake::start();
    let joined = successful_run("This node joined a swarm as a manager.\n");
    let join = |token, addr| ["swarm", "join", "--token", token, addr];
    assert_eq!(fake.run(&join("SWMTKN-1-m", "10.0.0.1:2377"), b""), joined);
    assert_eq!(fake.run(&join("-", "10.0.0.1:2377"), b"SWMTKN-1-m\n"), joined);
    let refused = failed_run("", "invalid join token\n");
    assert_eq!(fake.run(&join("other", "10.0.0.1:2377"), b""), refused);
    let timed_out = fake.run(&join("SWMTKN-1-m", "10.0.0.1:1"), b"");
    assert_eq!(timed_out.code, Some(1));
    assert!(timed_out.stderr.contains("Timeout was reached before node joined."), "{timed_out:?}");
}

#[test]
fn missing_or_oversized_token_is_rejected_locally() {
    let fake = Fake::start();
    let no_token = fake.run(&["swarm", "join", "10.0.0.1:2377"], b"");
    assert!(
        no_token.code == Some(1) && no_token.stderr.contains("a join token is required"),
        "{no_token:?}"
    );
    let too_long = fake.run(&["swarm", "join", "--token", "-", "10.0.0.1:2377"], &[b'a'; 5_000]);
    assert!(
        too_long.code == Some(1) && too_long.stderr.contains("token on standard input is too long"),
        "{too_long:?}"
    );
}

#[test]
fn leave_requires_force() {
    let fake = Fake::start();
    assert_eq!(
        fake.run(&["swarm", "leave", "--force"], b""),
        successful_run("Node left the swarm.\n")
    );
    let text = "Use `--force` to ignore this message.\n";
    assert_eq!(fake.run(&["swarm", "leave"], b""), failed_run("", text));
}

#[test]
fn token_rotation_output_matches_docker() {
    let fake = Fake::start();
    let expected = "Successfully rotated worker join token.\n\n\
                 To add a worker to this swarm, run the following command:\n\n    \
                 coffer swarm join --token SWMTKN-1-w2 127.0.0.1:2377\n\n";
    assert_eq!(
        fake.run(&["swarm", "join-token", "--rotate", "worker"], b""),
        successful_run(expected)
    );
    let quiet = fake.run(&["swarm", "join-token", "--rotate", "-q", "manager"], b"");
    assert_eq!(quiet, successful_run("SWMTKN-1-m2\n"));
}

#[test]
fn reenroll_prints_join_token_only_for_workers() {
    let fake = Fake::start();
    let manager = fake.run(&["node", "reenroll", "host"], b"");
    let notice = "can rejoin automatically for 24 hours, using its existing files.\n";
    assert!(manager.code == Some(0) && manager.stdout.ends_with(notice), "{manager:?}");
    let worker = fake.run(&["node", "reenroll", "hand"], b"");
    let join = "    coffer cluster join --token SWMTKN-1-again 127.0.0.1:2377\n";
    assert!(worker.stdout.contains(notice) && worker.stdout.contains(join), "{worker:?}");
    let quiet = fake.run(&["node", "reenroll", "-q", "hand"], b"");
    assert_eq!(quiet, successful_run("SWMTKN-1-again\n"));
}

#[test]
fn node_confirm_sends_the_reported_hostname() {
    let confirmed = Fake::start().run(&["node", "confirm", "hand"], b"");
    assert_eq!(confirmed.code, Some(0), "{confirmed:?}");
    assert!(confirmed.stdout.ends_with(" is confirmed as hand.\n"), "{confirmed:?}");
}

#[test]
fn nodes_filter_by_engine_and_node_labels() {
    let fake = Fake::start();
    let all_nodes = successful_run(&format!("{NODE}\n"));
    for (filter, expected) in [
        ("label=rack=7", &all_nodes),
        ("label=disk", &successful_run("")),
        ("node.label=disk=ssd", &all_nodes),
        ("node.label=rack", &successful_run("")),
    ] {
        let run = fake.run(&["node", "ls", "-q", "--filter", filter], b"");
        assert_eq!(run, *expected, "{filter}");
    }
}

#[test]
fn promote_and_demote_report_changes_and_no_ops() {
    let fake = Fake::start();
    for (args, text) in [
        (["node", "promote", "hand"], "Node hand promoted to a manager in the cluster.\n"),
        (["node", "promote", "host"], "Node host is already a manager.\n"),
        (["node", "demote", "host"], "Manager host demoted in the cluster.\n"),
        (["node", "demote", "hand"], "Node hand is already a worker.\n"),
    ] {
        assert_eq!(fake.run(&args, b""), successful_run(text), "{args:?}");
    }
    let roles: Vec<_> = fake.state().node_updates.iter().map(|update| update.role).collect();
    assert_eq!(roles, [Some(1), Some(0)]);
}

#[test]
fn node_update_sends_changes_and_prints_reference() {
    let fake = Fake::start();
    let args = ["node", "update", "--availability", "drain", "--label-add", "a=b", "host"];
    assert_eq!(fake.run(&args, b""), successful_run("host\n"));
    let args = ["node", "update", "--label-rm", "a", "--label-add", "c", "host"];
    assert_eq!(fake.run(&args, b""), successful_run("host\n"));
    let updates = fake.state().node_updates.clone();
    assert_eq!((updates[0].availability, updates[0].role), (Some(2), None));
    assert_eq!(updates[0].label_add.get("a").map(String::as_str), Some("b"));
    assert_eq!(
        (updates[1].availability, updates[1].label_rm.as_slice()),
        (None, &["a".to_owned()][..])
    );
    assert_eq!(updates[1].label_add.get("c").map(String::as_str), Some(""));
    let invalid = fake.run(&["node", "update", "--availability", "gone", "host"], b"");
    assert!(
        invalid.code == Some(1) && invalid.stderr.contains("invalid availability gone"),
        "{invalid:?}"
    );
}

#[test]
fn update_and_rm_resolve_self() {
    let fake = Fake::start();
    let update = ["node", "update", "--label-add", "a=b", "self"];
    assert_eq!(fake.run(&update, b""), successful_run("self\n"));
    assert_eq!(fake.state().node_updates[0].reference, NODE);
    let text = format!("node {NODE} is not down and can't be removed\n");
    assert_eq!(fake.run(&["node", "rm", "self"], b""), failed_run("", &text));
}

#[test]
fn node_rm_reports_each_result() {
    let fake = Fake::start();
    let forced = fake.run(&["node", "rm", "--force", "a", "b"], b"");
    assert_eq!((forced.code, forced.stdout.as_str()), (Some(0), "a\nb\n"));
    // The fake daemon has no reports, which must not fail the removal.
    assert!(forced.stderr.ends_with("run: coffer exposure node:b\n"), "{forced:?}");
    let text = "node a is not down and can't be removed\n";
    assert_eq!(fake.run(&["node", "rm", "a"], b""), failed_run("", text));
}

#[test]
fn node_inspect_matches_docker_format() {
    let fake = Fake::start();
    let run = fake.run(
        &["node", "inspect", "--format", "{{.Description.Hostname}} {{.Spec.Role}}", "host"],
        b"",
    );
    assert_eq!(run, successful_run("host manager\n"));
    let run = fake.run(&["node", "inspect", "nobody"], b"");
    assert_eq!(run, failed_run("[]\n", "node nobody not found\n"));
    let run = fake.run(&["node", "inspect", "--pretty", "host", "nobody", "hand"], b"");
    let (manager, worker) =
        run.stdout.split_once("\n\n").expect("nodes should be separated by a blank line");
    assert!(
        manager.contains("Hostname:           host\n") && manager.contains("manager"),
        "{manager}"
    );
    assert!(worker.contains("Hostname:           hand\n") && worker.contains("worker"), "{worker}");
    assert_eq!(run.stderr, "node nobody not found\n");
}

#[test]
fn status_exit_code_reflects_health() {
    let fake = Fake::start();
    let Run { code, stdout, stderr } = fake.run(&["status"], b"");
    assert_eq!((code, stderr.as_str()), (Some(2), ""));
    assert!(stdout.contains("!! there is no leader\n   start managers\n"), "{stdout}");
    fake.run(&["swarm", "init"], b"");
    let run = fake.run(&["status"], b"");
    assert!(run.code == Some(0) && run.stdout.contains("Healthy."), "{run:?}");
    let run = fake.run(&["status", "--format", "json"], b"");
    assert!(
        run.stdout.starts_with(r#"{"State":"manager","Healthy":true,"ClusterID":"C""#),
        "{run:?}"
    );
    let run = fake.run(&["status", "--format", "xml"], b"");
    assert!(run.code == Some(1) && run.stderr.contains("unknown format xml"), "{run:?}");
}
