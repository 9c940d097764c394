//! Tests that `coffer run` behaves like the command that it runs.

use std::fs;
use std::io::{BufRead as _, BufReader, Lines};
use std::net::TcpListener;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use coffer_tests::node::clean_command;
use coffer_tests::processes::find_by_argument;
use coffer_tests::wire::field;
use coffer_tests::{Node, Run, Wire, binaries, cluster, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tonic::Code;

use crate::access::people::{Person, as_root, serving_nodes, words};

/// Runs a script in the node's scratch directory, in which `coffer` talks to that node.
pub(crate) fn shell(node: &Node, script: &str) -> Run {
    let mut bash = clean_command(Path::new("bash"));
    bash.args(["-c", &format!("coffer() {{ \"$0\" \"$@\"; }}; {script}")]).arg(binaries::coffer());
    bash.env("COFFER_HOST", format!("unix://{}", node.socket().display()));
    Run::execute(bash.current_dir(node.scratch().path("")), b"")
}

/// A `coffer run` in the background, whose command has printed its first line.
struct Job {
    client: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Job {
    fn start(node: &Node, flags: &[&str], script: &str) -> Self {
        let args = [&["run", "--name", "job"], flags, &["--", "bash", "-c", script]].concat();
        let mut command = node.coffer_command(&args);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());

        let mut client = command.spawn().unwrap();
        let mut lines = BufReader::new(client.stdout.take().unwrap()).lines();
        lines.next().expect("the command should start").unwrap();
        Self { client, lines }
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.client), signal).unwrap();
    }

    fn next_line(&mut self) -> String {
        self.lines.next().unwrap().unwrap()
    }

    /// Waits for the client without reading any more of its output.
    fn finish(self) -> Run {
        Run::wait_for_child(self.client)
    }

    #[track_caller]
    fn assert_incomplete(self) {
        self.lines.for_each(drop);
        let run = Run::wait_for_child(self.client);
        assert!(run.code == Some(125) && run.stderr.contains("output is incomplete"), "{run:?}");
    }
}

/// A background job inherits an ignored `SIGINT`. A handler, which does nothing, is not inherited.
fn stop_ignoring_interrupts() {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap();
    if u64::from_str_radix(mask.trim(), 16).unwrap() & 0b10 != 0 {
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async { drop(signal(SignalKind::interrupt()).unwrap()) });
    }
}

fn has_services(node: &Node) -> bool {
    !as_root(node, "service ls -q").is_empty()
}

#[test]
fn run_passes_every_byte_in_both_directions() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"value");

    let script = "seq 20000; cat /run/secrets/pw; printf aside >/dev/stderr; exit 3";
    let run = node.coffer(&["run", "--secret", "pw", "--", "sh", "-c", script]);
    let expected = shell(node, "seq 20000; printf value").stdout;
    assert_eq!((run.code, run.stderr.as_str()), (Some(3), "aside"));
    assert!(run.stdout == expected, "got {} bytes", run.stdout.len());

    let random =
        "head -c 3000000 /dev/urandom >in; coffer run -- cat /dev/stdin <in >out && cmp in out";
    shell(node, random).assert_ok();
    assert!(!has_services(node));
}

#[test]
fn run_closes_pipes_as_its_command_would() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();

    for pipeline in ["yes | RUN head -1", "RUN yes | head -1", "RUN sh -c 'yes; exit 4' | head -1"]
    {
        let [with, without] = ["coffer run --", ""]
            .map(|run| shell(node, &(pipeline.replace("RUN", run) + "; echo ${PIPESTATUS[@]}")));
        assert_eq!(with, without, "{pipeline}");
    }
}

#[test]
fn run_waits_only_for_processes_that_can_still_write() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();

    let script = "(sleep 0.3; echo late) & sleep 1000 >/dev/null 2>&1 & echo early";
    assert_eq!(node.coffer(&["run", "--", "sh", "-c", script]).assert_ok(), "early\nlate\n");
}

#[test]
fn run_writes_to_a_non_blocking_pipe_and_reads_no_terminal() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    let (mut reader, writer) = std::io::pipe().unwrap();
    rustix::io::ioctl_fionbio(&writer, true).unwrap();
    let terminal = fs::File::options().read(true).write(true).open("/dev/ptmx").unwrap();

    let mut command = node.coffer_command(&["run", "--", "sh", "-c", "cat; head -c 1M /dev/zero"]);
    let mut client = command.stdin(terminal).stdout(writer).spawn().unwrap();
    drop(command);
    wait_until("the pipe is nearly full", || rustix::io::ioctl_fionread(&reader).unwrap() > 30_000);

    assert_eq!(std::io::copy(&mut reader, &mut std::io::sink()).unwrap(), 1 << 20);
    assert!(client.wait().unwrap().success());
}

#[test]
fn run_reports_its_own_failures_with_125() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();

    for (line, code, error) in [
        ("coffer run -- /no/such/program", 127, "the command was not started"),
        ("coffer run --secret none -- true", 125, "none"),
        ("coffer run -- echo >/dev/full", 125, "cannot write the command's output"),
        ("coffer run -- cat </", 125, "cannot read standard input"),
    ] {
        let run = shell(node, line);
        assert!(run.code == Some(code) && run.stderr.contains(error), "{line}: {run:?}");
    }
    assert!(!has_services(node));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn run_says_that_its_manager_is_locked() {
    let node = &Node::for_test();
    let daemon = node.start_cluster();
    node.coffer(&["cluster", "update", "--autolock"]).assert_success();
    daemon.stop();

    let _daemon = node.start();
    assert!(node.coffer(&["run", "true"]).stderr.contains("coffer cluster unlock"));
}

#[test]
fn run_passes_signals_even_behind_unread_input() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();

    let script =
        "trap 'echo usr1' USR1; trap 'exit 7' TERM; echo; while :; do sleep 1 & wait; done";
    let mut job = Job::start(node, &[], script);
    let mut input = job.client.stdin.take().unwrap();
    std::thread::spawn(move || std::io::copy(&mut std::io::repeat(0), &mut input));

    job.signal(Signal::USR1);
    assert_eq!(job.next_line(), "usr1");
    job.signal(Signal::TERM);
    assert_eq!(job.finish().code, Some(7));

    // A shell waits for its child, so Ctrl-C must reach both.
    stop_ignoring_interrupts();
    let job =
        Job::start(node, &["--stop-grace-period", "1h"], "sh -c 'echo; exec sleep 999'; true");
    job.signal(Signal::INT);
    let mut client = job.client;
    assert_eq!(client.wait().unwrap().signal(), Some(2), "a calling script should stop too");
}

// Covers the streams of `coffer run` in docs/attacks.md.
#[test]
fn only_its_client_gets_the_output_of_a_run() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    let job = Job::start(node, &[], "echo private; echo private >&2; cat");

    assert_eq!(as_root(node, "service logs job"), "");
    let task = as_root(node, "service ps -q --no-trunc job");
    let request = field(1, &[field(1, task.as_bytes()), field(2, &[0; 32])].concat());
    assert_eq!(Wire::of(node).call_for_code("/coffer.v1.Services/Attach", request), Code::NotFound);
    assert_eq!(job.finish().code, Some(0));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn killed_client_leaves_no_task_or_service() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    let marker = format!("stubborn-{}", node.scratch().name());
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let script = format!("trap '' TERM PIPE; echo; cat; : {marker} >/dev/tcp/127.0.0.1/{port}");
    let job = Job::start(node, &["--stop-grace-period", "1h"], &script);

    let killed_at = Instant::now();
    job.signal(Signal::KILL);
    wait_until("the task is gone", || find_by_argument(&marker).is_empty());
    wait_until("the service is gone", || !has_services(node));
    assert!(killed_at.elapsed() < Duration::from_secs(30));

    listener.set_nonblocking(true).unwrap();
    assert!(listener.accept().is_err(), "the command took half of its input for all of it");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn client_killed_before_the_start_leaves_no_service() {
    let [node, worker] = &cluster::nodes();
    let _daemons = [node.start_cluster(), worker.start()];
    cluster::add_worker(worker, node);
    let line = "run --name job --constraint node.role==worker --cert tls true";
    as_root(node, line);
    as_root(node, "cert profile update default --per-hour 1");

    let mut command = node.coffer_command(&words(line));
    let mut client = command.spawn().unwrap();
    wait_until("a task waits for its certificate", || {
        if client.try_wait().unwrap().is_some() {
            client = command.spawn().unwrap();
        }
        node.coffer(&words("service ps --format {{.Error}} job")).stdout.contains("certificate")
    });

    client.kill().unwrap();
    client.wait().unwrap();
    wait_until("the service is gone", || !has_services(node));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn run_without_a_node_gives_up_with_the_reason() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    as_root(node, "node update --availability drain self");

    let run = node.coffer(&["run", "true"]);
    assert!(run.code == Some(125) && run.stderr.contains("not started: no "), "{run:?}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn stalled_reader_delays_no_stop() {
    let node = &Node::for_test();
    let daemon = node.start_cluster();
    let flags = ["--stop-grace-period", "1s"];

    let job = Job::start(node, &flags, "trap '' TERM; yes");
    job.signal(Signal::TERM);
    assert_eq!(job.finish().code, Some(125));

    let job = Job::start(node, &flags, "trap '' TERM; yes");
    assert!(daemon.stop_with(Signal::TERM).status.success());
    job.assert_incomplete();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn run_is_exact_on_other_nodes_or_fails() {
    let [managers @ .., worker] = &serving_nodes::<3>();
    let [leader, follower] = managers;
    let mut daemons = cluster::form(managers);
    let worker_daemon = worker.start();
    let on_worker = format!("node.id=={}", cluster::add_worker(worker, leader));
    let on_leader = format!("node.id=={}", cluster::id(leader));

    for (node, constraint) in [(leader, &on_worker), (follower, &on_worker), (follower, &on_leader)]
    {
        let line = format!("coffer run --constraint {constraint} -- cat <in >out && cmp in out");
        shell(node, &format!("head -c 3000000 /dev/urandom >in; {line}")).assert_ok();
    }

    let token =
        coffer_tests::vault_api::create_token_with_role(leader, "dev", "developer", "dev-*");
    let developer = Person::without_key("dev").with_token(leader, &token);
    let line = format!("run --constraint {on_worker} -- wc -c");
    assert_eq!(developer.coffer_with_input(&line, &vec![0; 1_000_000]).stdout, "1000000\n");

    let job = Job::start(follower, &["--constraint", &on_worker], "echo; sleep 1000");
    worker_daemon.kill();
    job.assert_incomplete();

    // With its manager gone, the client cannot remove the service.
    let job = Job::start(follower, &[], "echo; sleep 1000");
    daemons.pop().unwrap().kill();
    job.assert_incomplete();
    let _restarted = follower.start();
    cluster::wait_for_write(leader);
    wait_until("the service is gone", || !has_services(leader));
}

#[test]
#[ignore = "takes minutes: run .ci/long streams"]
fn gibibyte_passes_through_run_in_bounded_memory() {
    let node = &Node::for_test();
    let daemon = node.start_cluster();
    shell(node, "head -c 1G /dev/urandom >in; coffer run true").assert_ok();
    let peak_before = peak_kib(daemon.pid());

    let [with, without] = ["coffer run -- cat", "cat"].map(|command| {
        let start = Instant::now();
        shell(node, &format!("set -o pipefail; {command} <in | cmp - in")).assert_ok();
        1_074.0 / start.elapsed().as_secs_f64()
    });
    println!(
        "coffer run: {with:.0} MB/s; plain cat: {without:.0} MB/s; ratio {:.2}",
        with / without
    );

    // The client's memory is bounded by `ulimit`, which counts all that it could write to.
    let slow = "{ for _ in 1 2 3; do sleep 7; head -c 300M; done; cat; }";
    let line =
        format!("set -o pipefail; (ulimit -d 100000; coffer run -- cat) <in | {slow} | cmp - in");
    shell(node, &line).assert_ok();
    let growth_kib = peak_kib(daemon.pid()) - peak_before;
    assert!(growth_kib < 32 << 10, "the daemon grew by {growth_kib} KiB");
}

fn peak_kib(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim().trim_end_matches(" kB").parse().unwrap()
}
