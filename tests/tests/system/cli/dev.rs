//! Checks that `coffer dev` runs its whole demo, with or without root, and leaves nothing behind.

use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use coffer_tests::node::{clean_command, is_root};
use coffer_tests::{Run, Scratch, binaries, needs, processes};
use rustix::process::{Pid, Signal, kill_process};

/// The ID of an unprivileged user, which does not need an account.
const UNPRIVILEGED_UID: u32 = 61_237;

#[test]
fn dev_runs_the_demo_and_cleans_up() {
    needs::daemon();
    run_demo(&Scratch::new(), &mut clean_command(&binaries::coffer()), |dev| {
        Run::execute(dev.arg("--exit"), b"").assert_ok()
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn dev_runs_every_step_without_fuse() {
    needs::root();
    let scratch = Scratch::new();
    let socket = scratch.path("not-fuse");
    std::os::unix::net::UnixListener::bind(&socket).unwrap();

    let mut command = clean_command("unshare".as_ref());
    command.args(["--mount", "sh", "-c", r#"mount --bind "$0" /dev/fuse && exec "$@""#]);
    command.arg(socket).arg(binaries::coffer());
    run_demo(&scratch, &mut command, |dev| {
        let output = Run::execute(dev.arg("--exit"), b"").assert_ok();
        assert!(output.contains("their opens are not recorded"), "{output}");
        output
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn dev_works_for_an_unprivileged_user() {
    needs::root();
    let drop_privileges = |command: &mut Command| {
        command.uid(UNPRIVILEGED_UID).gid(UNPRIVILEGED_UID);
    };
    needs::user_namespaces(drop_privileges);
    let scratch = Scratch::new();
    let (coffer, _) = binaries::install_binaries(&scratch);
    let mut command = clean_command(&coffer);
    drop_privileges(&mut command);
    run_demo(&scratch, &mut command, run_until_link);
}

/// Stops `coffer dev` once it has added all the sample data and printed the console's link.
fn run_until_link(dev: &mut Command) -> String {
    dev.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = dev.spawn().unwrap();
    let mut reader = BufReader::new(child.stdout.take().unwrap());
    let mut output = String::new();
    while !output.contains("http://127.0.0.1:") && reader.read_line(&mut output).unwrap() > 0 {}
    kill_process(Pid::from_child(&child), Signal::TERM).unwrap();
    reader.read_to_string(&mut output).unwrap();
    Run::wait_for_child(child).assert_ok();
    assert!(output.contains("http://127.0.0.1:"), "{output}");
    output
}

/// Runs `coffer dev` with a runtime directory that is checked for leftovers afterward.
fn run_demo(scratch: &Scratch, coffer: &mut Command, run: fn(&mut Command) -> String) {
    let runtime_dir = scratch.path("runtime");
    std::fs::create_dir(&runtime_dir).unwrap();
    std::fs::set_permissions(&runtime_dir, PermissionsExt::from_mode(0o700)).unwrap();
    if is_root() && Path::new(coffer.get_program()).starts_with(scratch.path("")) {
        chown(&runtime_dir, Some(UNPRIVILEGED_UID), Some(UNPRIVILEGED_UID)).unwrap();
    }
    let before = processes::mounts();
    let output = run(coffer.arg("dev").env("XDG_RUNTIME_DIR", &runtime_dir));

    for text in [
        "| hello again\n",
        "To undo the likely cause, run: coffer secret rollback --wait --to 1 password\n",
        "  api 2/3\n",
        "$ coffer secret rollback --wait --to 1 password\n",
        "  api 3/3\n",
    ] {
        assert!(output.contains(text), "{text:?} in {output}");
    }

    let loads: Vec<_> = output.lines().filter_map(|line| line.split_once("| loaded ")).collect();
    assert!(loads.len() == 3 && loads[1] != loads[2], "{output}");

    let readers = output.lines().filter(|line| line.starts_with("  service/api "));
    let versions: Vec<_> = readers.filter_map(|line| line.split_whitespace().nth(2)).collect();
    assert!(versions == ["1", "2"] || output.contains("opens are not recorded"), "{output}");

    assert!(output.ends_with("Stopped. The temporary cluster has been removed.\n"), "{output}");
    let leftovers: Vec<_> = std::fs::read_dir(&runtime_dir).unwrap().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
    let running = processes::find_by_argument(scratch.name());
    assert!(running.is_empty(), "processes {running:?} still run");
    coffer_tests::wait_until_none("new mounts", || {
        processes::mounts().difference(&before).cloned().collect()
    });
}
