//! Tests for events, the audit log and key rotation, using the fake daemon.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

use coffer_proto::v1;
use rustix::process::{Pid, Signal, kill_process};

use crate::fake::Fake;
use crate::support::coffer;
use crate::verbs::{failed_run, successful_run};

/// The timestamp of the test events and audit records: 2026-11-20T20:31:12Z.
const AT: i64 = 1_795_206_672_000_000_000;

fn event(index: u64, kind: &str, action: &str) -> v1::Event {
    let kind = v1::ObjectKind::from_word(kind).expect("the word is known").into();
    let action = v1::EventAction::from_word(action).expect("the word is known").into();
    let id = "i".to_owned();
    let name = format!("n{index}");
    v1::Event { index, at: AT, kind, action, id, name, ..v1::Event::default() }
}

/// Starts a fake cluster with the given event history.
fn fake_with_events(events: &[v1::Event], closes_stream: bool) -> Fake {
    let fake = Fake::start();
    assert_eq!(fake.run(&["cluster", "init"], b"").code, Some(0));
    fake.state().events = events.to_vec();
    fake.state().closes_event_stream = closes_stream;
    fake
}

fn some_events() -> [v1::Event; 4] {
    [
        event(5, "secret", "create"),
        event(6, "config", "create"),
        event(6, "secret", "update"),
        event(9, "service", "remove"),
    ]
}

fn line(kind: &str, action: &str, index: u64) -> String {
    format!("2026-11-20T20:31:12.000000000Z {kind} {action} i (name=n{index})\n")
}

#[test]
fn events_after_index_are_printed() {
    // The output is the same whether the daemon closes the stream or leaves it open.
    for closes_stream in [true, false] {
        let fake = fake_with_events(&some_events(), closes_stream);
        let run = fake.run(&["events", "--since", "5", "--no-follow"], b"");
        let lines = [
            line("config", "create", 6),
            line("secret", "update", 6),
            line("service", "remove", 9),
        ];
        assert_eq!(run, successful_run(&lines.concat()), "the stream ends: {closes_stream}");
    }
}

#[test]
fn events_are_filtered_and_formatted() {
    let fake = fake_with_events(&some_events(), true);
    let template = "{{.Index}} {{.Type}} {{.Action}} {{.Actor.Attributes.name}}";
    for (args, expected) in [
        (&["--filter", "type=secret"][..], "5 secret create n5\n6 secret update n6\n"),
        (&["-f", "type=secret", "-f", "event=update"], "6 secret update n6\n"),
        (
            &["-f", "event=remove", "-f", "event=update"],
            "6 secret update n6\n9 service remove n9\n",
        ),
        (&["-f", "type=node"], ""),
    ] {
        let full_args =
            [&["events", "--since", "0", "--no-follow", "--format", template], args].concat();
        assert_eq!(fake.run(&full_args, b""), successful_run(expected), "{args:?}");
    }
    let json = fake.run(&["events", "--since", "6", "--no-follow", "--format", "json"], b"").stdout;
    let expected = "{\"Type\":\"service\",\"Action\":\"remove\",\
                    \"Actor\":{\"ID\":\"i\",\"Attributes\":{\"name\":\"n9\"}},\"scope\":\"swarm\",\
                    \"time\":1795206672,\"timeNano\":1795206672000000000,\"index\":9}\n";
    assert_eq!(json, expected);
}

#[test]
fn time_range_filters_events_and_warns_about_gaps() {
    // Events are one minute apart, starting at 2020-09-13T12:26:40Z.
    let timestamp = |minutes: i64| (1_600_000_000 + 60 * minutes) * 1_000_000_000;
    let offsets = [(1, 0), (2, 1), (3, 2), (4, 3)];
    let events = offsets.map(|(index, minutes)| v1::Event {
        at: timestamp(minutes),
        ..event(index, "node", "update")
    });
    let fake = fake_with_events(&events, true);
    let events_since = |since: &str, extra_args: &[&str]| {
        fake.run(
            &[&["events", "--format", "{{.Index}}", "--since", since], extra_args].concat(),
            b"",
        )
    };
    let second_time = "2020-09-13T12:27:40Z";
    let third_time = "2020-09-13T12:28:40Z";
    assert_eq!(events_since(second_time, &["--no-follow"]), successful_run("2\n3\n4\n"));
    assert_eq!(events_since(second_time, &["--until", third_time]), successful_run("2\n3\n"));
    assert_eq!(events_since("1d", &["--until", "0s"]), successful_run(""));
    let until_args = ["events", "--format", "{{.Index}}", "--until", second_time];
    assert_eq!(fake.run(&until_args, b""), successful_run("1\n2\n"));

    fake.state().forgotten_until = timestamp(0);
    assert_eq!(events_since(second_time, &["--until", third_time]), successful_run("2\n3\n"));
    let run = events_since("2020-09-13T12:26:40Z", &["--until", third_time]);
    let warning = "This manager has discarded events up to 2020-09-13T12:26:40Z. For older history, run: coffer audit --changes\n";
    assert_eq!((run.code, run.stdout.as_str()), (Some(0), "1\n2\n3\n"));
    assert_eq!(run.stderr, warning);
}

#[test]
fn no_follow_exits_immediately_without_newer_events() {
    let fake = fake_with_events(&some_events(), false);
    assert_eq!(fake.run(&["events", "--since", "9", "--no-follow"], b""), successful_run(""));
}

#[test]
fn discarded_events_error_explains_how_to_resume() {
    let fake = fake_with_events(&some_events(), true);
    for follow in [&["--no-follow"][..], &[]] {
        let run = fake.run(&[&["events", "--since", "3"], follow].concat(), b"");
        let text = "index 3 is no longer remembered\nSome events after that index are no longer retained.\nList the current objects again, then run 'coffer events' for new events, or 'coffer events --since 0' for all retained events.\n";
        assert_eq!(run, failed_run("", text));
    }
}

#[test]
fn closed_stream_error_includes_resume_index() {
    let fake = fake_with_events(&some_events(), true);
    let run = fake.run(&["events", "--since", "6"], b"");
    let text = "cofferd closed the stream; resume with 'coffer events --since 8'\n";
    assert_eq!(run, failed_run(&line("service", "remove", 9), text));
    let text = "cofferd closed the stream before sending any events; run 'coffer events' again\n";
    assert_eq!(fake.run(&["events"], b""), failed_run("", text));
}

#[test]
fn idle_stream_exits_when_stdout_closes() {
    let fake = fake_with_events(&some_events(), false);
    // If the command hangs, `timeout` kills it and returns a nonzero exit code.
    let mut command = Command::new("timeout");
    command.arg("60").arg(coffer().get_program()).args(["events", "--since", "6", "-H"]);
    command.arg(format!("unix://{}", fake.socket().display()));
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut first_line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut first_line).unwrap();
    assert_eq!(first_line, line("service", "remove", 9));
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

fn record(number: u64, outcome: u32) -> v1::AuditRecord {
    v1::AuditRecord {
        number,
        at: AT,
        uid: 1_000,
        pid: 77,
        call: "/coffer.v1.Secrets/Create".to_owned(),
        objects: vec![v1::AuditObject { id: "i".to_owned(), ..v1::AuditObject::default() }],
        outcome,
        request_id: "ab".to_owned(),
        index: 4,
        node: "n1".to_owned(),
        ..v1::AuditRecord::default()
    }
}

#[test]
fn audit_tail_renders_table_or_template() {
    let fake = Fake::start();
    fake.state().records = vec![record(1, 0), record(2, 5)];
    let header = "TIME                             WHO                 UID          PID       CALL                      OUTCOME              OBJECTS\n";
    let row = |outcome| {
        format!(
            "2026-11-20T20:31:12.000000000Z   -                   1000         77        Secrets/Create            {outcome:<18}   i\n"
        )
    };
    let table = [header.to_owned(), row("OK"), row("NotFound")].concat();
    assert_eq!(fake.run(&["audit", "tail"], b""), successful_run(&table));
    let run = fake.run(&["audit", "tail", "-f", "--format", "{{.Number}}"], b"");
    let text = "cofferd closed the stream; with --cursor-file, rerun the command to resume where it stopped\n";
    assert_eq!(run, failed_run("1\n2\n", text));
}

#[test]
fn audit_verify_fails_on_empty_response() {
    let text = "cofferd returned no result, so nothing was verified\n";
    assert_eq!(
        Fake::start().run(&["audit", "verify", "--since", "line"], b""),
        failed_run("", text)
    );
}

fn status(values_left: u64, epochs_kept: &[u32]) -> v1::KeyStatus {
    v1::KeyStatus { epoch: 2, values_left, epochs_kept: epochs_kept.to_vec() }
}

#[test]
fn rotate_keys_waits_for_completion() {
    let fake = Fake::start();
    let in_progress = [status(1_234, &[1, 2]), status(1_234, &[1, 2]), status(0, &[1, 2])];
    fake.state().keys = in_progress.into_iter().chain([status(0, &[2])]).collect();
    let text = "re-encrypting values with the new data key: 1234 left\n\
                re-encrypting values with the new data key: 0 left\n\
                All values now use the new data key. Connected managers destroy the old keys.\n";
    assert_eq!(fake.run(&["cluster", "rotate-keys"], b""), successful_run(text));
    assert_eq!(fake.state().key_rotations, 1);
}

#[test]
fn rotate_keys_can_continue_in_background() {
    let fake = Fake::start();
    fake.state().keys = [status(7, &[1, 2])].into();
    let progress = "re-encrypting values with the new data key: 7 left\n";
    assert_eq!(fake.run(&["cluster", "rotate-keys", "--detach"], b""), successful_run(progress));
    let mut command = coffer();
    command.args(["cluster", "rotate-keys", "-H"]);
    command.arg(format!("unix://{}", fake.socket().display()));
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert_eq!(line, progress);
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let mut stderr = String::new();
    child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
    let text = "Operation continuing in background, even if cofferd restarts.\n";
    assert_eq!((child.wait().unwrap().code(), stderr.as_str()), (Some(0), text));
}
