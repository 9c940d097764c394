//! Samples the memory, descriptors and threads of the steady nodes, and checks that they level off.

use std::collections::BTreeMap;
use std::fs;

use coffer_core::limits::REQUESTS_KEPT;
use coffer_core::state::event::Event;
use coffer_tests::messages::{NewVersion, RotateSecretsRequest};
use coffer_tests::scratch::random_name;
use coffer_tests::{Node, Wire, supervisor, wait_for};
use prost::Message;

use super::STEADY;
use super::cluster::{Cluster, query};

/// Each resource, and how much it may grow. The memory allowance covers certificate records and
/// each task's output. The other resources vary with the node's connections, and with whether it is
/// the leader.
const ALLOWANCES: [(&str, usize); 3] = [("KiB", 512), ("descriptors", 12), ("threads", 4)];
/// The minimum number of samples needed to detect a trend.
const SAMPLES_MIN: usize = 20;

/// Each process's PID and its samples from the steady phase, by name.
#[derive(Default)]
pub struct Samples(BTreeMap<String, (u32, Vec<[usize; 3]>)>);

impl Samples {
    /// Samples each process, and returns a line for the journal.
    pub fn sample_processes(&mut self, cluster: &Cluster) -> String {
        let processes = STEADY.into_iter().zip(["worker", "manager"]).flat_map(|(index, role)| {
            let daemon = supervisor::wait_for_daemon(&cluster.nodes[index]).pid;
            let supervisor = cluster.supervisors[index].as_ref().unwrap().pid();
            [(role.to_owned(), daemon), (format!("{role}'s supervisor"), supervisor)]
        });
        let mut parts = vec!["[KiB, descriptors, threads]".to_owned()];
        for (name, pid) in processes {
            let mut usage = usage(pid);
            if name == "manager" {
                let events_kib = event_history_kib(cluster.manager());
                parts.push(format!("(without {events_kib} KiB of events)"));
                usage[0] -= events_kib;
            }
            parts.push(format!("{name} {usage:?}"));
            if cluster.is_steady {
                let (first_pid, samples) = self.0.entry(name.clone()).or_insert((pid, Vec::new()));
                assert_eq!(pid, *first_pid, "the steady {name} has restarted");
                samples.push(usage);
            }
        }
        parts.join(" ")
    }

    /// Compares the medians of the second and the last quarter. The first quarter is warm-up.
    pub fn assert_no_growth(&self) {
        let mut growing = Vec::new();
        for (name, (_, samples)) in &self.0 {
            if samples.len() < SAMPLES_MIN {
                return println!("{} samples are too few to detect leaks", samples.len());
            }
            for (column, (unit, allowance)) in ALLOWANCES.into_iter().enumerate() {
                let medians = [0, 1, 2, 3].map(|quarter| median(samples, quarter, column));
                let line = format!("{name}: {medians:?} {unit}");
                println!("median of each quarter, {line}");
                growing.extend((medians[3] > medians[1] + allowance).then_some(line));
            }
        }
        assert!(growing.is_empty(), "resource use keeps growing: {growing:?}");
    }
}

/// Estimates the size of a manager's event history, excluding heap-allocated names. Samples exclude
/// the history because it takes hours to fill and is reset whenever the manager installs a
/// snapshot.
fn event_history_kib(manager: &Node) -> usize {
    let list = || query(manager, "events --since 0 --no-follow --format {{.Action}}").ok();
    wait_for("the events", list).lines().count() * size_of::<Event>() / 1_024
}

/// Fills the managers' cache of responses, whose slow growth would otherwise look like a leak.
pub fn fill_response_cache(manager: &Node) {
    manager.coffer_with_input(&["config", "create", "filler", "-"], b"0").assert_success();
    let wire = Wire::of(manager);
    for _ in 0..REQUESTS_KEPT {
        let request_id = random_name().into_bytes();
        let reference = "filler".to_owned();
        let value = request_id.clone();
        let versions = vec![NewVersion { reference, value, expected: 0 }];
        let request = RotateSecretsRequest { versions, request_id, ..Default::default() };
        let send = || wire.call("/coffer.v1.Configs/Rotate", request.encode_to_vec()).ok();
        wait_for("a rotation", send);
    }
    manager.coffer(&["config", "rm", "filler"]).assert_success();
}

fn median(samples: &[[usize; 3]], quarter: usize, column: usize) -> usize {
    let window = &samples[samples.len() * quarter / 4..samples.len() * (quarter + 1) / 4];
    let mut values: Vec<_> = window.iter().map(|sample| sample[column]).collect();
    values.sort_unstable();
    values[values.len() / 2]
}

fn usage(pid: u32) -> [usize; 3] {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    let count = |name: &str| fs::read_dir(format!("/proc/{pid}/{name}")).unwrap().count();
    [line.trim().trim_end_matches(" kB").parse().unwrap(), count("fd"), count("task")]
}
