//! One developer abuses the APIs of three managers as hard as possible while another team rotates
//! and reads a secret.
//!
//! The short run checks that everything still works. Latency and elections depend on an otherwise
//! idle machine, so they are checked only with `COFFER_NOISE_SECS` (`.ci/long neighbor`).

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use coffer_proto::v1;
use coffer_tests::{Node, Run, binaries, cluster, wait_until};
use prost::Message as _;

use super::people::{Person, api_addr, as_root, serving_nodes, words};
use super::teams::{MIB, developer};
use crate::attacks::listeners::proc_status_kib;

const MEMORY_BUDGET: usize = 128 * MIB;
const TASK_DATA_MEMORY: usize = 32 * MIB;
/// The memory limit documented in `docs/reference/limits.md`.
const DAEMON_BYTES_MAX: usize = 512 * MIB + 2 * MEMORY_BUDGET + TASK_DATA_MEMORY;
/// The number of concurrent calls of each kind that the attacker makes to each manager.
const CALLS_AT_ONCE: usize = 4;

/// The attacker. Its clients run at low priority, because in practice they would run on another
/// machine.
struct Attacker(Person);

impl Attacker {
    fn run(&self, line: &str, extra_args: &[&str], input: &[u8]) -> Run {
        let mut command = self.0.command(Path::new("nice"));
        Run::execute(command.arg(binaries::coffer()).args(words(line)).args(extra_args), input)
    }

    /// Creates services that put a constant load on the cluster without further calls.
    fn prepare(&self) {
        let name = "n".repeat(200_000);
        let bomb =
            format!("{{{{${name} := 1}}}}{{{{range 999999}}}}{{{{$_ := ${name}}}}}{{{{end}}}}");
        self.run("config create --template-driver golang shop-bomb -", &[], bomb.as_bytes())
            .assert_success();
        self.run("config create shop-big -", &[], &vec![b'x'; 1_000_000]).assert_success();
        self.run("secret create shop-pw -", &[], b"value").assert_success();

        let grants: Vec<_> =
            (0..1_000).map(|number| format!("--secret source=shop-pw,target=f{number}")).collect();
        for name_and_args in [
            format!("shop-wide --replicas 3 {} -- sleep 100000", grants.join(" ")),
            "shop-big --mode global --isolation memory --config shop-big -- sleep 100000"
                .to_owned(),
            "shop-bomb --replicas 30 --config shop-bomb -- true".to_owned(),
            "shop-loop --replicas 5000 -- false".to_owned(),
        ] {
            self.run(
                &format!("service create -d --restart-delay 0s --name {name_and_args}"),
                &[],
                b"",
            )
            .assert_success();
        }
    }

    /// Runs one round of one kind of attack. Many of the calls are expected to be rejected.
    fn run_round(&self, kind: usize, round: usize) {
        match kind {
            0 => {
                let lines: Vec<_> =
                    (0..10_000).map(|number| format!("S{number}={round}")).collect();
                for part in lines.chunks(1_000) {
                    self.run(
                        "import env --rotate --prefix shop- -",
                        &[],
                        part.join("\n").as_bytes(),
                    );
                }
            }
            1 => {
                let value = format!("{round:0>1000}").repeat(1_000);
                self.run("config rotate shop-big -", &[], value.as_bytes());
                self.run(&format!("config create shop-fill-{round} -"), &[], value.as_bytes());
            }
            2 => drop(self.run("secret rotate shop-pw -", &[], round.to_string().as_bytes())),
            3 => {
                self.run(
                    "service create -d --name shop-many --replicas 5000 -- sleep 100000",
                    &[],
                    b"",
                );
                self.run("service update -d --force --update-parallelism 0 shop-loop", &[], b"");
                self.run("service rm shop-many", &[], b"");
            }
            4 => {
                let lists = ["service ps --no-trunc shop-loop", "service ls", "secret ls"];
                drop(self.0.docker(lists[round % lists.len()], b""));
            }
            5 => {
                let name = format!("shop-docker-{}", round % 8);
                self.0.docker(&format!("config create {name} -"), &vec![b'x'; 400_000]);
                self.0.docker(&format!("config rm {name}"), b"");
            }
            _ => {
                let variables: Vec<_> = (0..9)
                    .map(|number| format!("--env=V{number}={}", "x".repeat(100_000)))
                    .collect();
                let extra_args: Vec<_> =
                    variables.iter().map(String::as_str).chain(["--", "true"]).collect();
                self.run(
                    &format!("service create -d --name shop-fat-{}", round % 8),
                    &extra_args,
                    b"",
                );
                self.run(&format!("service rm shop-fat-{}", (round + 4) % 8), &[], b"");
            }
        }
    }
}

/// Returns the calls that are most expensive to serve.
fn expensive_reads() -> [(&'static str, Vec<u8>); 4] {
    let values = (0..1_000)
        .map(|number| v1::ReadValue { reference: format!("shop-S{number}"), ..Default::default() });
    [
        ("/coffer.v1.Services/Tasks", Vec::new()),
        ("/coffer.v1.Services/ListServices", Vec::new()),
        ("/coffer.v1.Configs/List", Vec::new()),
        (
            "/coffer.v1.Secrets/Read",
            v1::ReadValuesRequest { values: values.collect() }.encode_to_vec(),
        ),
    ]
}

/// Returns the streams that a developer may open.
fn streams() -> [(&'static str, Vec<u8>); 3] {
    let reference = || "shop-loop".to_owned();
    let logs = v1::LogsRequest { reference: reference(), follow: true, ..Default::default() };
    [
        ("/coffer.v1.Events/Watch", Vec::new()),
        ("/coffer.v1.Services/Logs", logs.encode_to_vec()),
        ("/coffer.v1.Services/Watch", coffer_tests::wire::field(1, reference().as_bytes())),
    ]
}

/// A guard that stops the attack even if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn pairs<'a, A, B>(left: &'a [A], right: &'a [B]) -> impl Iterator<Item = (&'a A, &'a B)> {
    left.iter().flat_map(move |a| right.iter().map(move |b| (a, b)))
}

fn timed(work: impl FnOnce()) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

fn median_and_p99(mut latencies: Vec<Duration>) -> [Duration; 2] {
    latencies.sort();
    [50, 99].map(|percent| latencies[latencies.len() * percent / 100])
}

fn term(node: &Node) -> Option<u64> {
    cluster::status(node)?["Term"].as_u64()
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn noisy_neighbor_does_not_block_other_teams() {
    let long_run_secs = std::env::var("COFFER_NOISE_SECS").ok().map(|secs| secs.parse().unwrap());
    let nodes = serving_nodes::<3>();
    let _ = coffer_tests::engine::docker();
    let nodes = nodes.map(|node| {
        let settings = [
            ("COFFERD_API_ADDR", api_addr(&node)),
            ("COFFERD_MEMORY_BUDGET", MEMORY_BUDGET.to_string()),
            ("COFFERD_TASK_DATA_MEMORY", TASK_DATA_MEMORY.to_string()),
        ];
        node.with_environment(settings.map(|(name, value)| (name.to_owned(), value)).into())
    });
    let daemons = cluster::form(&nodes);
    let root = &nodes[0];
    let alice = developer("alice", &nodes[1], "bank");
    let mallory = Attacker(developer("mallory", root, "shop"));
    alice.coffer_with_input("secret create bank-pw -", b"first").assert_success();
    alice.coffer("service create --name bank-web --mode global --update-monitor 0s --secret bank-pw -- sleep 100000").assert_success();
    let wires = nodes.each_ref().map(|node| mallory.0.wire(node));
    let application = alice.wire(root);
    let request =
        v1::KvGetRequest { path: "coffer/bank-pw".to_owned(), version: 0 }.encode_to_vec();
    let read = || drop(application.call("/coffer.v1.Kv/Get", request.clone()).unwrap());
    read();
    let first_term = term(root);
    let is_over = AtomicBool::new(false);
    let attacks = expensive_reads();
    mallory.prepare();
    let listeners = nodes.each_ref().map(|node| mallory.0.wire(node));
    let streams = streams();
    let _unread_streams: Vec<_> = pairs(&listeners, &streams)
        .map(|(wire, (path, message))| wire.stream(path, message.clone()).unwrap())
        .collect();

    let (rotations, reads, root_latencies) = thread::scope(|scope| {
        let _stop = StopOnDrop(&is_over);
        let rounds = || (0..).take_while(|_| !is_over.load(Ordering::Relaxed));
        for kind in 0..7 {
            let mallory = &mallory;
            scope.spawn(move || rounds().for_each(|round| mallory.run_round(kind, round)));
        }
        for (wire, (path, message)) in pairs(&wires, &attacks) {
            for _ in 0..CALLS_AT_ONCE {
                scope.spawn(move || rounds().for_each(|_| drop(wire.call(path, message.clone()))));
            }
        }
        for (wire, (path, message)) in pairs(&wires, &streams) {
            let drain = move |_| wire.drain(path, message.clone(), Duration::from_secs(2));
            scope.spawn(move || rounds().for_each(drain));
        }
        let end = Instant::now() + Duration::from_secs(long_run_secs.unwrap_or(5));
        let latencies = (0..).take_while(|_| Instant::now() < end).map(|round: u32| {
            let command = "secret rotate --wait bank-pw -";
            let rotation = timed(|| {
                alice.coffer_with_input(command, round.to_string().as_bytes()).assert_success()
            });
            (rotation, timed(read))
        });
        let (rotations, reads): (Vec<_>, Vec<_>) = latencies.unzip();
        let root_latencies = ["service rm shop-loop shop-bomb", "access suspend mallory"]
            .map(|line| timed(|| root.coffer(&words(line)).assert_success()));
        (rotations, reads, root_latencies)
    });

    let count = rotations.len();
    let [median, p99] = median_and_p99(rotations);
    let [read_median, read_p99] = median_and_p99(reads);
    let peaks: Vec<_> =
        daemons.iter().map(|daemon| proc_status_kib(daemon, "VmHWM") >> 10).collect();
    let terms = [first_term, term(root)];
    println!(
        "{count} rotations: median {median:?}, p99 {p99:?}; reads: {read_median:?}, {read_p99:?}; root: {root_latencies:?}; terms: {terms:?}; peaks: {peaks:?} MiB"
    );
    assert!(peaks.iter().all(|mib| *mib <= (DAEMON_BYTES_MAX / MIB) as u64));
    if long_run_secs.is_some() {
        assert_eq!(terms[0], terms[1], "there was an election");
        assert!(p99.max(read_p99) < Duration::from_secs(1));
        assert!(root_latencies.iter().all(|latency| *latency < Duration::from_secs(5)));
    }
    let remaining = as_root(root, "service ls --format {{.Name}}");
    as_root(root, &format!("service rm {remaining}"));
    wait_until("all tasks are gone", || root.coffer(&words("node ps -q")).assert_ok().is_empty());
}
