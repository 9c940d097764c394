//! Tests which files `make install` and the Debian package install, remove and keep.

pub(crate) mod clean_root;
mod lintian;
mod release;
mod site;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use coffer_tests::binaries::{programs, source_tree};
use coffer_tests::node::clean_command;
use coffer_tests::{Daemon, Node, Run, Scratch, golden, needs};

/// Runs a `Makefile` target with the binaries under test, and returns its output.
#[track_caller]
fn make(target: &str, root: &Path) -> String {
    let mut make = clean_command(Path::new("make"));
    make.arg(target).arg(format!("DESTDIR={}", root.display()));
    make.arg(format!("PROGRAMS={}", programs().display()));
    Run::execute(make.current_dir(source_tree()), b"").assert_ok()
}

/// Returns the relative paths of all files under a directory.
fn files(root: &Path) -> BTreeSet<PathBuf> {
    let mut files = BTreeSet::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                pending.push(path);
            } else {
                files.insert(path.strip_prefix(root).unwrap().to_owned());
            }
        }
    }
    files
}

#[test]
fn uninstall_removes_exactly_what_was_installed() {
    let scratch = Scratch::new();
    let root = scratch.dir();
    make("install", root);
    let installed = files(root);
    for expected in [
        "etc/default/coffer",
        "usr/local/bin/coffer",
        "usr/local/bin/cofferd",
        "usr/local/lib/systemd/system/coffer.service",
        "usr/local/lib/systemd/system/coffer-manager.service",
        "usr/local/lib/sysusers.d/coffer.conf",
        "usr/local/share/bash-completion/completions/coffer",
        "usr/local/share/coffer/recipes/rotate-common.sh",
        "usr/local/share/coffer/recipes/rotate-postgres",
        "usr/local/share/fish/vendor_completions.d/coffer.fish",
        "usr/local/share/man/man1/coffer.1",
        "usr/local/share/man/man1/coffer-secret-create.1",
        "usr/local/share/man/man8/cofferd.8",
        "usr/local/share/zsh/site-functions/_coffer",
    ] {
        assert!(installed.contains(Path::new(expected)), "{expected} is not in {installed:?}");
    }
    let page = fs::read_to_string(root.join("usr/local/share/man/man8/cofferd.8")).unwrap();
    assert!(page.contains("\\-\\-state\\-dir <DIR>"), "{page}");
    let foreign_file = "usr/local/share/man/man1/coffer-of-others.1";
    fs::write(root.join(foreign_file), "").unwrap();
    assert_eq!(make("uninstall", root), "");
    assert_eq!(files(root), BTreeSet::from([PathBuf::from(foreign_file)]));
}

#[test]
fn uninstall_keeps_settings_and_state() {
    let scratch = Scratch::new();
    let root = scratch.dir();
    make("install", root);
    let settings = root.join("etc/default/coffer");
    let state = root.join("var/lib/coffer");
    fs::write(&settings, "COFFERD_LOG_LEVEL=debug\n").unwrap();
    fs::create_dir_all(&state).unwrap();
    make("install", root);
    let output = make("uninstall", root);
    assert_eq!(fs::read_to_string(&settings).unwrap(), "COFFERD_LOG_LEVEL=debug\n");
    for path in [settings, state] {
        assert!(path.exists(), "{}", path.display());
        assert!(output.contains(&format!("{} was kept", path.display())), "{output}");
    }
}

/// Capabilities that the systemd unit drops for the daemon are also unavailable to tasks.
#[test]
#[ignore = "needs root: run .ci/run"]
fn tasks_work_with_the_systemd_units_capabilities() {
    needs::root();
    let node = Node::for_test();
    let unit = fs::read_to_string(source_tree().join("packaging/coffer.service")).unwrap();
    let dropped_caps = unit.lines().find_map(|line| line.strip_prefix("CapabilityBoundingSet=~"));
    let dropped_caps = dropped_caps.unwrap().to_lowercase().replace("cap_", "-").replace(' ', ",");
    let supervisor = node.supervisor();
    let mut command = clean_command(Path::new("setpriv"));
    command.args(["--bounding-set", &dropped_caps, "--inh-caps", &dropped_caps]);
    command.arg(supervisor.get_program()).args(supervisor.get_args());
    let daemon = Daemon::start(&node, command);
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("pw", b"value");
    let create_args =
        ["service", "create", "-d", "--name", "web", "--secret", "pw", "--", "sh", "-c"];
    let script = "cat /run/secrets/pw; echo; exec sleep 1000";
    node.coffer(&[&create_args[..], &[script]].concat()).assert_ok();
    node.wait_for_logs("web", "value");
    daemon.stop();
    node.assert_nothing_runs();
}

/// Installs a script through a separate process. See `binaries::installed` for the reason.
#[track_caller]
fn install_script(scratch: &Scratch, path: &str, script: &str) {
    let draft = scratch.file("draft", format!("#!/bin/sh\n{script}\n").as_bytes());
    let mut install = Command::new("install");
    install.args(["-D", "-m", "755"]).arg(draft).arg(scratch.path(path));
    Run::execute(&mut install, b"").assert_ok();
}

/// Builds a package of small wrapper scripts, because the real binaries are slow to pack.
#[track_caller]
fn build_package(scratch: &Scratch) -> String {
    for name in ["coffer", "cofferd"] {
        let script = format!("exec {} \"$@\"", programs().join(name).display());
        install_script(scratch, &format!("programs/{name}"), &script);
    }
    let mut pack = clean_command(&source_tree().join("packaging/deb"));
    pack.arg("all").arg(scratch.dir());
    pack.arg(format!("PROGRAMS={}", scratch.path("programs").display()));
    let run = Run::execute(&mut pack, b"");
    assert_eq!(run.code, Some(0), "{run:?}");
    let name = format!("coffer_{}_all.deb", env!("CARGO_PKG_VERSION"));
    scratch.path(&name).display().to_string()
}

/// Creates a directory that dpkg accepts as the root of a systemd host.
fn create_fake_root(scratch: &Scratch) -> PathBuf {
    let root = scratch.path("root");
    for directory in ["etc", "run/systemd/system", "var/lib/dpkg/info", "var/lib/dpkg/updates"] {
        fs::create_dir_all(root.join(directory)).unwrap();
    }
    for file in ["etc/group", "var/lib/dpkg/available", "var/lib/dpkg/status"] {
        fs::write(root.join(file), "").unwrap();
    }
    let calls = scratch.path("calls").display().to_string();
    let script = format!("case \"$*\" in *is-enabled*) echo enabled;; esac; echo \"$*\" >>{calls}");
    install_script(scratch, "systemd/systemctl", &script);
    root
}

/// Runs dpkg in the fake root.
fn try_dpkg(scratch: &Scratch, args: &[&str], environment: &[(&str, &str)]) -> Run {
    fs::write(scratch.path("calls"), "").unwrap();
    let path = std::env::var("PATH").unwrap();
    let mut dpkg = clean_command(Path::new("dpkg"));
    dpkg.env("PATH", format!("{}:{path}", scratch.path("systemd").display()));
    dpkg.envs(environment.iter().copied());
    dpkg.arg(format!("--root={}", scratch.path("root").display())).arg("--log=/dev/null");
    dpkg.args(["--force-script-chrootless", "--force-depends", "--force-unsafe-io"]).args(args);
    Run::execute(&mut dpkg, b"")
}

/// Like `try_dpkg`, but requires success. Returns its stderr and the `systemctl` actions applied to
/// the daemon.
#[track_caller]
fn dpkg(scratch: &Scratch, args: &[&str], environment: &[(&str, &str)]) -> (String, Vec<String>) {
    let run = try_dpkg(scratch, args, environment);
    assert_eq!(run.code, Some(0), "{run:?}");
    let calls = fs::read_to_string(scratch.path("calls")).unwrap();
    let verb_of = |line: &str| {
        line.strip_suffix(" coffer.service")?.split(' ').next_back().map(str::to_owned)
    };
    let verbs = calls.lines().filter_map(verb_of);
    let verbs =
        verbs.filter(|verb| ["start", "stop", "restart", "reload"].contains(&verb.as_str()));
    (run.stderr, verbs.collect())
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn package_is_not_installed_over_the_state_of_0_10() {
    needs::root();
    needs::programs(&["dpkg-deb", "deb-systemd-helper", "make"]);
    let scratch = Scratch::new();
    let root = create_fake_root(&scratch);
    let package = build_package(&scratch);
    let state = root.join("var/lib/coffer");

    golden::copy("format-1", &state);
    let run = try_dpkg(&scratch, &["--install", &package], &[]);
    assert!(run.stderr.contains("was written by Coffer 0.10"), "{run:?}");
    assert!(!root.join("usr/bin/cofferd").exists());

    fs::remove_dir_all(&state).unwrap();
    golden::copy("format-2-worker", &state);
    assert_eq!(dpkg(&scratch, &["--install", &package], &[]).1, ["start"]);

    // A refused upgrade leaves the installed daemon alone.
    fs::remove_dir_all(&state).unwrap();
    golden::copy("format-1", &state);
    let run = try_dpkg(&scratch, &["--install", &package], &[]);
    assert!(run.stderr.contains("was written by Coffer 0.10"), "{run:?}");
    assert_eq!(fs::read_to_string(scratch.path("calls")).unwrap(), "");
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn package_starts_daemon_reloads_on_upgrade_and_keeps_state() {
    needs::root();
    needs::programs(&["dpkg-deb", "deb-systemd-helper", "make"]);
    let scratch = Scratch::new();
    let root = create_fake_root(&scratch);
    let package = build_package(&scratch);
    let files =
        Run::execute(Command::new("dpkg-deb").args(["--contents", &package]), b"").assert_ok();
    assert!(files.contains("usr/share/doc/coffer/changelog.gz"), "{files}");
    let install = || dpkg(&scratch, &["--install", &package], &[]).1;
    let has_group = || fs::read_to_string(root.join("etc/group")).unwrap().contains("coffer:");
    assert_eq!(install(), ["start"]);
    assert!(root.join("usr/bin/cofferd").exists() && has_group());
    assert!(root.join("etc/systemd/system/multi-user.target.wants/coffer.service").is_symlink());
    assert_eq!(install(), ["reload"], "an upgrade should keep tasks running");

    let state = root.join("var/lib/coffer");
    let settings = root.join("etc/default/coffer");
    fs::create_dir_all(&state).unwrap();
    assert_eq!(dpkg(&scratch, &["--remove", "coffer"], &[]).1, ["stop"]);
    assert!(settings.exists() && !root.join("usr/bin/cofferd").exists());
    assert_eq!(install(), ["start"]);
    let (output, actions) = dpkg(&scratch, &["--purge", "coffer"], &[]);
    assert_eq!(actions, ["stop"]);
    assert!(output.contains(&format!("{} was kept", state.display())), "{output}");
    assert!(state.exists() && !settings.exists() && !has_group());

    install();
    dpkg(&scratch, &["--purge", "coffer"], &[("COFFER_PURGE_STATE", "yes")]);
    assert!(!state.exists(), "COFFER_PURGE_STATE should remove the state");
}
