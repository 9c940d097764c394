//! Holds the fake engine, and the interpretation of Docker's reports, to recordings of real engines.
//! `docker_reports_what_was_recorded` checks and writes those.

use std::collections::BTreeMap;

use super::engine::{App, Container, Files, POLICIES};
use crate::restarts::Condition;
use crate::restarts::docker::ContainerFacts;

const RECORDS: [&str; 2] = [
    include_str!("../../../../../vectors/docker/20.10.json"),
    include_str!("../../../../../vectors/docker/26.1.json"),
];

/// Returns each situation, restart policy and exit code, and what an engine reported for them.
fn records() -> impl Iterator<Item = (String, &'static str, i64, ContainerFacts)> {
    let parse = |text| serde_json::from_str::<BTreeMap<String, ContainerFacts>>(text).unwrap();

    RECORDS.into_iter().flat_map(parse).map(|(name, facts)| {
        let [situation, policy, code] = name.split('.').collect::<Vec<_>>()[..] else {
            panic!("{name}")
        };
        let policy = POLICIES.into_iter().find(|name| *name == policy).unwrap();
        (situation.to_owned(), policy, code.parse().unwrap(), facts)
    })
}

fn simulate(situation: &str, policy: &'static str, code: i64) -> ContainerFacts {
    let files = Files::from([("shop".to_owned(), Vec::new())]);
    let no_files = Files::new();
    let mut container =
        Container::new(App { policy, stop_code: code, crash_code: code, ..App::new("web") });
    container.start(0, Some(&files)).unwrap();

    match situation {
        "exited" => container.crash(0),
        "stopped-while-looping" => {
            container.crash(0);
            container.stop(0, false);
            container.tick(1, None);
        }
        "stopping" | "rebooted-while-stopping" => container.stop(0, false),
        "stopped" | "restarted-without-volume" | "stopped-and-rebooted" => {
            container.stop(0, situation.starts_with("restarted"));
            container.tick(1, Some(&no_files));
        }
        "running" | "rebooted" | "rebooted-without-volume" | "rebooted-without-daemon" => {}
        _ => panic!("unknown situation {situation}"),
    }

    if situation.contains("rebooted") {
        container.shut_down(false);
        let files = if situation.ends_with("without-volume") { &no_files } else { &files };
        container.boot(1, (!situation.ends_with("without-daemon")).then_some(files));
    }
    container.facts(1)
}

#[test]
fn fake_engine_matches_the_real_ones() {
    assert!(records().count() > 100);
    for (situation, policy, code, real) in records() {
        let summary = |facts: ContainerFacts| {
            (
                facts.condition(),
                facts.error.is_empty(),
                ContainerFacts { error: String::new(), ..facts },
            )
        };
        assert_eq!(
            summary(simulate(&situation, policy, code)),
            summary(real),
            "{situation} {policy} {code}"
        );
    }
}

#[test]
fn failed_start_and_manual_stop_are_told_apart() {
    for (situation, policy, code, facts) in records() {
        let expected = match (situation.as_str(), policy, code) {
            ("running", ..) => Condition::Up,
            ("stopping", ..) => Condition::Changing,
            ("stopped" | "stopped-while-looping", ..) => Condition::Stopped,
            ("exited", "no" | "on-failure", 0) => Condition::Finished,
            ("exited", "no", _) => Condition::Crashed,
            ("exited", _, 0) => Condition::Cycling,
            ("exited", ..) => Condition::Looping,
            ("restarted-without-volume", "no", _) => Condition::StartFailed,
            ("restarted-without-volume", ..) => Condition::Stranded,

            // A reboot erases the events, and with them the reason for a stop.
            (_, "no" | "on-failure", 0) => Condition::Finished,
            (_, "no", _) => Condition::Crashed,
            ("rebooted-without-volume" | "rebooted-without-daemon", ..) => Condition::Stranded,
            ("stopped-and-rebooted" | "rebooted-while-stopping", "unless-stopped", _) => {
                Condition::Inactive
            }
            _ => Condition::Up,
        };
        assert_eq!(facts.condition(), expected, "{situation} {policy} {code}");
    }
}
