//! Runs `coffer doctor` on misconfigured machines. Each misconfiguration is set up for a single
//! command, in separate namespaces where no daemon is visible.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::Path;

use coffer_tests::node::clean_command;
use coffer_tests::warnings::{FINDINGS, Finding};
use coffer_tests::{BadDisk, Node, Run, Scratch, binaries, needs};
use serde_json::Value;

/// A command prefix that switches to a non-root user.
const AS_USER: &str = "setpriv --reuid 61239 --regid 61239 --clear-groups";

/// Each expected finding, with a script that breaks the machine and then runs the doctor. `$D` is a
/// scratch directory and `$S` is the state directory.
const MACHINES: &[(&str, &str)] = &[
    ("tasks may not start", "exec setarch --uname-2.6 \"$@\""),
    (
        "this user cannot open /dev/fuse",
        "touch $D/fuse; chmod 600 $D/fuse; mount --bind $D/fuse /dev/fuse; exec $U \"$@\"",
    ),
    ("/dev/fuse is missing", "mount -t tmpfs tmpfs /dev; exec \"$@\""),
    ("cannot open /dev/fuse: ", "mount -t tmpfs tmpfs /dev; mkdir /dev/fuse; exec \"$@\""),
    (
        "this user cannot create user namespaces",
        "echo 0 >$D/none; mount --bind $D/none /proc/sys/user/max_user_namespaces; exec $U \"$@\"",
    ),
    ("anything beyond that may be swapped", "exec prlimit --memlock=65536:65536 $U \"$@\""),
    ("too few for the maximum number of connections", "exec prlimit --nofile=1024:1024 \"$@\""),
    (
        "copies made by libraries can be swapped",
        "printf 'Filename\\n/dev/sda2 partition\\n' >$D/swaps; mount --bind $D/swaps /proc/swaps; exec \"$@\"",
    ),
    ("writes are refused", "mkdir $S; mount -t tmpfs -o size=100m tmpfs $S; exec \"$@\""),
    ("MiB free", "mkdir $S; mount -t tmpfs -o size=500m tmpfs $S; exec \"$@\""),
    ("all data is lost on reboot", "mkdir $S; mount -t tmpfs tmpfs $S; exec \"$@\""),
    (
        "data is lost when the container is removed",
        "mkdir $S; mount -t tmpfs tmpfs $D; mkdir $D/low $D/up $D/work; \
         mount -t overlay -o lowerdir=$D/low,upperdir=$D/up,workdir=$D/work overlay $S; exec \"$@\"",
    ),
    ("cannot listen on", "exec \"$@\" --listen-addr 203.0.113.1:2377"),
    ("is accessible to other users", "mkdir -m 755 $S; exec \"$@\""),
    ("belongs to user", "mkdir -m 700 $S; chown 61239 $S; exec \"$@\""),
    ("is a symlink", "ln -s $D $S; exec \"$@\""),
];

/// Runs the given shell commands followed by `coffer doctor`, and asserts that the doctor reports
/// the finding `text`. Returns whether the finding is graded as bad.
#[track_caller]
fn assert_doctor_finds(coffer: &Path, node: &Node, text: &str, commands: &str) -> bool {
    let mut command = clean_command("unshare".as_ref());
    command.args(["--mount", "--pid", "--fork", "--mount-proc", "sh", "-ec", commands, "sh"]);
    command.arg(coffer).arg("-H").arg(format!("unix://{}", node.socket().display()));
    command.args(["doctor", "--format", "json", "--state-dir"]).arg(node.state_dir());
    if !commands.contains("--listen-addr") {
        command.args(["--listen-addr", node.address().expect("the node has an address")]);
    }
    command.env("D", node.scratch().path("machine")).env("S", node.state_dir()).env("U", AS_USER);
    assert_finding(&Run::execute(&mut command, b""), text)
}

/// Asserts that the doctor reported this finding. Returns whether it is graded as bad.
#[track_caller]
fn assert_finding(run: &Run, text: &str) -> bool {
    let output: Value = serde_json::from_str(&run.stdout).unwrap_or_else(|_| panic!("{run:?}"));
    let is_match = |row: &Finding, finding: &Value| {
        let has_text = finding["Message"].as_str().is_some_and(|message| message.contains(text));
        let has_grade = finding["Grade"] == if row.is_bad { "bad" } else { "poor" };
        has_text && has_grade && finding["Check"] == row.subject && finding["Hint"] != ""
    };
    let findings = output["Findings"].as_array().expect("a list");
    let mut rows = FINDINGS.iter().filter(|row| row.text == text);
    let row = rows.find(|row| findings.iter().any(|finding| is_match(row, finding)));
    let is_bad = row.unwrap_or_else(|| panic!("{text}: {run:?}")).is_bad;
    assert!(!is_bad || run.code == Some(1), "{run:?}");
    is_bad
}

fn machine() -> Node {
    let node = Node::for_test().with_address();
    fs::create_dir(node.scratch().path("machine")).unwrap();
    node
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn doctor_finds_machine_problems() {
    needs::root();
    let programs = Scratch::new();
    let (coffer, _) = binaries::install_binaries(&programs);
    for (text, commands) in MACHINES {
        assert_doctor_finds(&coffer, &machine(), text, commands);
    }

    let node = machine();
    let script = "exec \"$@\"";
    let listener = TcpListener::bind(node.address().unwrap()).unwrap();
    assert_doctor_finds(&coffer, &node, "is in use, but cofferd is not running", script);
    // This run sees all of the machine's processes, which may include other tests' daemons.
    let state_dir = node.state_dir();
    let address = node.address().unwrap();
    let args = ["doctor", "--format", "json", "--state-dir", state_dir.to_str().unwrap()];
    assert_finding(
        &node.coffer(&[&args[..], &["--listen-addr", address]].concat()),
        "is in use by",
    );
    drop(listener);
    fs::create_dir(node.run_dir()).unwrap();
    drop(UnixListener::bind(node.socket()).unwrap());
    let set_mode =
        |mode| fs::set_permissions(node.socket(), PermissionsExt::from_mode(mode)).unwrap();
    set_mode(0o660);
    assert_doctor_finds(&coffer, &node, "cannot connect to", script);
    set_mode(0o666);
    assert_doctor_finds(&coffer, &node, "any user can connect to", script);

    let node = machine();
    let disk = BadDisk::mount_for(&node);
    assert_doctor_finds(&coffer, &node, "flushes are not guaranteed to reach a disk", script);
    for (flush_ms, is_bad) in [(40, false), (700, true)] {
        disk.set(|faults| faults.flush_ms = flush_ms);
        assert_eq!(assert_doctor_finds(&coffer, &node, "median latency", script), is_bad);
    }
    // Skip the PID namespace here. A process that is blocked on this disk would keep it alive.
    disk.set(|faults| faults.hangs = true);
    let state_dir = node.state_dir();
    let args = ["doctor", "--format", "json", "--state-dir", state_dir.to_str().unwrap()];
    assert_finding(&node.coffer(&args), "the disk is not responding");
    disk.set(|faults| faults.hangs = false);
    let leftovers: Vec<_> = fs::read_dir(node.state_dir()).unwrap().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}

#[test]
fn production_check_lists_each_risk_of_a_new_cluster() {
    let node = Node::for_test();
    let _daemon = node.start();
    let output = node.coffer(&["cluster", "init"]).assert_ok();
    let last: Vec<_> = output.lines().rev().take(2).collect();
    assert!(last[1].contains("No backups") && last[0].contains("--autolock=true"), "{output}");

    let mentions_backups = || node.coffer(&["status"]).assert_ok().contains("has never had a");
    assert!(!mentions_backups());
    node.create_secret("db", b"value");
    assert!(mentions_backups());

    node.coffer(&["access", "grant", "--yes", "local:coffer", "operator", "*"]).assert_success();
    node.coffer(&["volume", "create", "web", "--secret", "db", "--constraint", "node.labels.a!=b"])
        .assert_success();
    let run = node.coffer(&["doctor", "--production", "--format", "json"]);
    assert_eq!(run.code, Some(1), "{run:?}");
    let report: Value = serde_json::from_str(&run.stdout).unwrap();
    let findings = report["Findings"].as_array().unwrap();
    let open: Vec<_> = findings.iter().filter(|finding| finding["Grade"] == "bad").collect();
    let checks: Vec<_> = open.iter().map(|finding| finding["Check"].as_str().unwrap()).collect();
    assert_eq!(
        checks,
        [
            "autolock",
            "managers",
            "backups",
            "audit-sink",
            "manager-tasks",
            "socket-group",
            "volumes"
        ]
    );

    // The production tutorial fixes the first four.
    for finding in &open[4..] {
        for command in finding["Hint"]
            .as_str()
            .unwrap()
            .replace('\'', "")
            .replace("NODE", "self")
            .split(" && ")
        {
            node.coffer(&command.split(' ').skip(1).collect::<Vec<_>>()).assert_success();
        }
    }
    let ignored = checks[..4].iter().flat_map(|check| ["--ignore", check]);
    node.coffer(&["doctor", "--production"].into_iter().chain(ignored).collect::<Vec<_>>())
        .assert_ok();
}
