//! Samples the memory, descriptors and threads of the steady nodes, and checks that they level off.

use std::collections::BTreeMap;
use std::os::fd::AsFd as _;
use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;
use std::{fs, thread};

use coffer_core::limits::REQUESTS_KEPT;
use coffer_tests::messages::{NewVersion, RotateSecretsRequest};
use coffer_tests::scratch::random_name;
use coffer_tests::{Node, Wire, supervisor, wait_for};
use prost::Message;
use rustix::thread::move_into_link_name_space;

use super::cluster::{Cluster, query};
use super::heap::{HeapSamples, live_bytes};
use super::{MANAGER, STEADY};

pub const METRICS_ADDR: &str = "127.0.0.1:9238";
const ROLES: [&str; 2] = ["worker", "manager"];
/// Each resource, and how much it may grow. Descriptors and threads vary with the node's
/// connections, and with whether it is the leader.
const ALLOWANCES: [(&str, usize); 3] = [("KiB", 512), ("descriptors", 12), ("threads", 4)];
/// The minimum number of steps needed to detect a trend.
const SAMPLES_MIN: usize = 20;
const HEAP_SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The heap memory of a certificate's record, which managers keep for 30 days after its expiry.
const CERTIFICATE_BYTES: usize = 700;

/// The amount of each resource in `ALLOWANCES`.
type Usage = [usize; 3];

#[derive(Default)]
pub struct Samples {
    /// Each process's PID and its sample after each step of the steady phase, by name.
    processes: Mutex<BTreeMap<String, (u32, Vec<Usage>)>>,
    heaps: [Mutex<HeapSamples>; 2],
    certificates: AtomicUsize,
    pub is_sampling_heaps: AtomicBool,
}

impl Samples {
    /// Samples a steady node's heap until the run ends. Moves the calling thread into that node's
    /// network namespace.
    pub fn watch_heap(&self, steady_index: usize, host: &str, is_over: &AtomicBool) {
        let namespace = fs::File::open(format!("/run/netns/{host}")).unwrap();
        move_into_link_name_space(namespace.as_fd(), None).unwrap();
        while !is_over.load(Relaxed) {
            thread::sleep(HEAP_SAMPLE_INTERVAL);
            let Some(mut bytes) = live_bytes(METRICS_ADDR) else { continue };
            if STEADY[steady_index] == MANAGER {
                bytes = bytes.saturating_sub(self.certificates.load(Relaxed) * CERTIFICATE_BYTES);
            }
            if self.is_sampling_heaps.load(Relaxed) {
                self.heaps[steady_index].lock().unwrap().push(bytes);
            }
        }
    }

    /// Samples each process, and returns a line for the journal.
    pub fn sample_processes(&self, cluster: &Cluster) -> String {
        let list = || query(cluster.manager(), "cert ls --all -q").ok();
        let certificates = wait_for("the certificates", list).lines().count();
        self.certificates.store(certificates, Relaxed);
        let heaps = self.heaps.each_ref().map(|heap| heap.lock().unwrap().recent_min(20));
        let mut line = format!(
            "{certificates} certificates; heap bytes {heaps:?}; [KiB, descriptors, threads]:"
        );

        for (index, role) in STEADY.into_iter().zip(ROLES) {
            let daemon = supervisor::wait_for_daemon(&cluster.nodes[index]).pid;
            let supervisor = cluster.supervisors[index].as_ref().unwrap().pid();
            // A supervisor has no metrics, but is small enough to measure by its resident size.
            let processes = [
                (role.to_owned(), daemon, 0),
                (format!("{role}'s supervisor"), supervisor, anonymous_kib(supervisor)),
            ];
            for (name, pid, kib) in processes {
                let usage = [kib, count_entries(pid, "fd"), count_entries(pid, "task")];
                line += &format!(" {name} {usage:?}");
                self.record(cluster, &name, pid, usage);
            }
        }
        line
    }

    fn record(&self, cluster: &Cluster, name: &str, pid: u32, usage: Usage) {
        if !cluster.is_steady {
            return;
        }
        let mut processes = self.processes.lock().unwrap();
        let (first_pid, samples) = processes.entry(name.to_owned()).or_insert((pid, Vec::new()));
        assert_eq!(pid, *first_pid, "the steady {name} has restarted");
        samples.push(usage);
    }

    /// Compares the second and the last quarter of the samples. The first quarter is warm-up.
    pub fn assert_no_growth(&self) {
        let processes = self.processes.lock().unwrap();
        let steps = processes.values().next().map_or(0, |(_, samples)| samples.len());
        if steps < SAMPLES_MIN {
            return println!("{steps} steps are too few to detect leaks");
        }

        let mut growing = Vec::new();
        for (name, (_, samples)) in processes.iter() {
            for (column, (unit, allowance)) in ALLOWANCES.into_iter().enumerate() {
                let medians = [0, 1, 2, 3].map(|quarter| median(samples, quarter, column));
                let line = format!("{name}: {medians:?} {unit}");
                println!("median of each quarter, {line}");
                growing.extend((medians[3] > medians[1] + allowance).then_some(line));
            }
        }

        for (role, heap) in ROLES.into_iter().zip(&self.heaps) {
            print!("{role}: ");
            growing
                .extend(heap.lock().unwrap().check().err().map(|leak| format!("{role}: {leak}")));
        }

        assert!(growing.is_empty(), "resource use keeps growing: {growing:?}");
    }
}

/// Fills the managers' cache of responses, and each node's cache of the attributes of replaced
/// files. Both are bounded, but their slow growth would look like a leak.
pub fn fill_caches(manager: &Node) {
    manager.coffer_with_input(&["config", "create", "filler", "-"], b"0").assert_success();
    let grants: String =
        (0..500).map(|number| format!(" --config source=filler,target=f{number}")).collect();
    query(
        manager,
        &format!("service create --name filler --mode global{grants} -- sleep infinity"),
    )
    .unwrap();
    for number in 1..=10 {
        let rotate = ["config", "rotate", "--wait", "filler", "-"];
        manager.coffer_with_input(&rotate, number.to_string().as_bytes()).assert_success();
    }
    query(manager, "service rm filler").unwrap();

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

    wait_for("the removal", || query(manager, "config rm filler").ok());
}

fn median(samples: &[Usage], quarter: usize, column: usize) -> usize {
    let window = &samples[samples.len() * quarter / 4..samples.len() * (quarter + 1) / 4];
    let mut values: Vec<_> = window.iter().map(|sample| sample[column]).collect();
    values.sort_unstable();
    values[values.len() / 2]
}

fn anonymous_kib(pid: u32) -> usize {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}

fn count_entries(pid: u32, dir: &str) -> usize {
    fs::read_dir(format!("/proc/{pid}/{dir}")).unwrap().count()
}
