//! Unlocking with a TPM and with Tang.

mod devices;
mod power;

use std::fs;
use std::net::TcpListener;
use std::process::Command;

use coffer_tests::scratch::random_name;
use coffer_tests::unlock_tools::UnlockTools;
use coffer_tests::{Daemon, Node, Run, Trace, wait_until, wait_until_none};

use crate::packaging::clean_root::Machine;
use devices::{Device, SWTPM};

fn create_locked_cluster(node: &Node) {
    node.coffer(&["cluster", "init", "--autolock"]).assert_success();
    node.create_secret("password", b"value");
    wait_for_copy(node, 1);
}

/// Waits until a manager has an encrypted copy of this version of the unlock key, and of no other.
#[track_caller]
fn wait_for_copy(node: &Node, version: usize) {
    let expected = format!("unlock-key.{version}");
    wait_until(&format!("{expected} is the only copy"), || {
        let files = fs::read_dir(node.state_dir().join("cluster")).unwrap().flatten();
        let names = files.map(|file| file.file_name().into_string().unwrap());
        names.filter(|name| name.starts_with("unlock-key.")).eq([expected.as_str()])
    });
}

#[track_caller]
fn wait_for_secret(node: &Node) {
    wait_until("the manager serves the secret", || is_serving(node));
}

fn is_serving(node: &Node) -> bool {
    node.coffer(&["secret", "read", "password"]).stdout == "value"
}

#[track_caller]
fn wait_for_status(node: &Node, text: &str) {
    wait_until_none(&format!("a status without {text:?}"), || {
        let status = node.coffer(&["status"]);
        if status.stdout.contains(text) { Vec::new() } else { vec![status] }
    });
}

#[track_caller]
fn assert_fails(run: &Run, reason: &str) {
    assert!(run.code != Some(0) && run.stdout.is_empty() && run.stderr.contains(reason), "{run:?}");
}

#[test]
#[ignore = "needs swtpm: run .ci/interop unlock"]
fn state_copied_to_another_tpm_stays_locked() {
    let tools = UnlockTools::for_test();
    let node = Node::for_test();
    let copy = Node::for_test();
    let tpm = Device::tpm(&tools);
    let other = Device::tpm(&tools);
    let daemon = tpm.start_daemon(&node);
    create_locked_cluster(&node);
    let key = node.coffer(&["cluster", "unlock-key", "-q"]).assert_ok();
    daemon.kill();
    let mut cp = Command::new("cp");
    Run::execute(cp.arg("-a").arg(node.state_dir()).arg(copy.state_dir()), b"").assert_ok();

    let daemon = other.start_daemon(&copy);
    wait_for_status(&copy, "key in TPM");
    assert_fails(&copy.coffer(&["secret", "read", "password"]), "this manager is locked");

    // After a motherboard replacement, the operator enters the key once.
    let read_copy = || fs::read(copy.state_dir().join("cluster/unlock-key.1")).unwrap();
    let before = read_copy();
    copy.coffer_with_input(&["cluster", "unlock"], key.as_bytes()).assert_ok();
    wait_until("the manager enrolls with the new TPM", || read_copy() != before);
    daemon.kill();
    let _daemon = other.start_daemon(&copy);
    wait_for_secret(&copy);
}

#[test]
#[ignore = "needs swtpm: run .ci/interop unlock"]
fn tpm_refuses_after_boot_changes_or_during_lockout() {
    let tools = UnlockTools::for_test();
    let mut tpm = Device::tpm(&tools);
    tpm.run("printf key | ./recipe encrypt >bound").assert_success();
    tpm.run("printf key | COFFER_TPM_PCRS=14 ./recipe encrypt >other").assert_success();
    tpm.run("echo other firmware | tpm2_pcrevent 7").assert_success();
    assert_fails(&tpm.run("./recipe decrypt <bound"), "policy");
    assert_eq!(tpm.run("./recipe decrypt <other").stdout, "key");

    tpm.run("tpm2_dictionarylockout --setup-parameters --max-tries=1").assert_success();
    tpm.power_off();
    tpm.power_on();
    assert_fails(&tpm.run("./recipe decrypt <bound"), "dictionary attack lockout");
    tpm.run("tpm2_dictionarylockout --clear-lockout").assert_success();
    assert_eq!(tpm.run("./recipe decrypt <bound").stdout, "key");
}

#[test]
#[ignore = "needs swtpm: run .ci/run"]
fn concurrent_commands_can_share_a_software_tpm() {
    let tools = UnlockTools::for_test();
    let round_trip = "printf key | ./recipe encrypt | ./recipe decrypt";
    let run = Device::tpm(&tools).run(&format!("for _ in $(seq 8); do {round_trip} & done; wait"));
    assert_eq!(run.stdout, "key".repeat(8), "{}", run.stderr);
}

#[test]
#[ignore = "needs Tang: run .ci/interop unlock"]
fn one_reachable_tang_server_is_necessary_and_sufficient() {
    let tools = UnlockTools::for_test();
    let node = Node::for_test();
    let mut first = Device::tang(&tools);
    let mut second = Device::tang(&tools);
    let servers = format!("{} {}", first.setting().1, second.setting().1);
    let [first_start, second_start] = [(); 2].map(|()| {
        let mut command = first.cofferd(&node);
        command.env("COFFER_TANG_SERVERS", &servers);
        command
    });
    first.power_off();
    let unresponsive = TcpListener::bind(first.address()).unwrap();
    let daemon = Daemon::start(&node, first_start);
    create_locked_cluster(&node);
    drop(unresponsive);
    daemon.kill();

    second.power_off();
    let _daemon = Daemon::start(&node, second_start);
    wait_for_status(&node, "Error communicating with");
    assert!(!is_serving(&node));
    // This server did not respond while the manager enrolled.
    first.power_on();
    wait_for_secret(&node);
}

#[test]
#[ignore = "needs swtpm: run .ci/run"]
fn unlock_recipes_keep_keys_out_of_arguments_and_files() {
    let tools = UnlockTools::for_test();
    let tpm = Device::tpm(&tools);
    let tang = Device::tang(&tools);
    let two_servers = format!("COFFER_TANG_SERVERS='{0} {0}'", tang.setting().1);
    for (device, setting) in [(&tpm, ""), (&tang, two_servers.as_str())] {
        let key = random_name() + &random_name();
        let strace = "strace --seccomp-bpf -fv -s 65536 -e trace=execve,openat";
        let round_trip = "sh -c './recipe encrypt | ./recipe decrypt'";
        let run = device.run(&format!("printf {key} | {setting} {strace} {round_trip}"));
        let is_traced = |line: &str| line.contains("openat") || line.contains("execve");
        let errors: Vec<_> = run.stderr.lines().filter(|line| !is_traced(line)).collect();
        assert_eq!(run.stdout, key, "{errors:#?}");
        assert!(run.stderr.contains(r#"["./recipe", "decrypt"]"#), "nothing was traced");
        assert_eq!(Trace::from_bytes(key.as_bytes()).find_in(run.stderr.as_bytes()), None);
        for call in run.stderr.lines() {
            let has_private_jwk = call.contains(r#"\"d\":"#) || call.contains(r#"\"k\":"#);
            let creates_file = call.contains("O_CREAT") || call.contains("O_TMPFILE");
            // systemd creates this empty marker when it first uses a TPM after a boot.
            let is_marker = call.contains("\"/run/systemd/tpm-rng-credited\"");
            let is_harmless = is_marker || call.contains("\"/dev/null\"");
            assert!(!has_private_jwk && (!creates_file || is_harmless), "{call}");
        }
    }
}

#[test]
#[ignore = "needs swtpm: run .ci/run"]
fn unlock_recipes_refuse_unusable_settings() {
    let tools = UnlockTools::for_test();
    let tpm = Device::tpm(&tools);
    let tang = Device::tang(&tools);
    for (device, setting, reason) in [
        (&tpm, "COFFER_TPM_DEVICE=/dev/missing", "Failed to initialize TCTI"),
        (&tang, "COFFER_TANG_SERVERS=", "no Tang server is configured"),
        (&tang, "COFFER_TANG_SERVERS=http://tang", "needs a URL"),
        (&tang, "COFFER_TANG_SERVERS='http://tang\"=/keys'", "must not contain quotes"),
        (&tang, "COFFER_TANG_SERVERS=http://tang=/missing", "'/missing' not found"),
    ] {
        assert_fails(&device.run(&format!("printf key | {setting} ./recipe encrypt")), reason);
    }
}

#[test]
#[ignore = "needs swtpm and systemd: run .ci/interop unlock"]
fn unlock_recipes_work_under_the_packaged_unit() {
    unlock_under_a_unit("coffer");
}

#[test]
#[ignore = "needs swtpm and systemd: run .ci/interop unlock"]
fn unlock_recipes_work_on_a_dedicated_manager() {
    let machine = unlock_under_a_unit("coffer-manager");
    let as_root = machine.try_run("/usr/share/coffer/recipes/unlock-tang decrypt");
    assert_fails(&as_root, "runuser -u coffer-manager");

    let setting = "COFFERD_UNLOCK_COMMAND=/usr/share/coffer/recipes/unlock-tpm";
    machine
        .run(&format!("echo {setting} >/etc/default/coffer && systemctl restart coffer-manager"));
    machine.run("coffer cluster init --autolock");
    wait_until("the status says which line to add", || {
        machine.try_run("coffer status").stdout.contains("SupplementaryGroups=tss")
    });
}

/// Tries both recipes.
fn unlock_under_a_unit(unit: &str) -> Machine {
    let tools = UnlockTools::for_test();
    let machine = Machine::for_test();
    let wait_for_success = |line: &str| wait_until(line, || machine.try_run(line).code == Some(0));
    machine.add_programs(&tools.image);
    let wrapper = include_str!("tpm/systemd-creds");
    machine.run(&format!("install /dev/fd/0 /usr/local/bin/systemd-creds <<'END'\n{wrapper}END"));
    machine.run("dpkg --install /media/coffer.deb && /usr/libexec/tangd-keygen /srv");
    machine.run("systemctl stop coffer");
    machine.run(&format!("systemd-run --working-directory=/srv {SWTPM}"));
    machine.run("systemd-run socat TCP-LISTEN:80,fork 'EXEC:/usr/libexec/tangd /srv'");
    wait_for_success("test -S /srv/tpm && curl --noproxy '*' -fo /srv/adv http://127.0.0.1/adv");
    machine.run("chgrp coffer /srv/tpm* && chmod g+w /srv/tpm*");

    for settings in [
        "unlock-tpm\nCOFFER_TPM_DEVICE=swtpm:path=/srv/tpm",
        "unlock-tang\nCOFFER_TANG_SERVERS=http://127.0.0.1=/srv/adv",
    ] {
        let settings = format!("COFFERD_UNLOCK_COMMAND=/usr/share/coffer/recipes/{settings}");
        machine.run(&format!("echo '{settings}' >/etc/default/coffer && systemctl restart {unit}"));
        machine.run("coffer cluster init --autolock");
        wait_for_success("test -e /var/lib/coffer/cluster/unlock-key.1");
        // A reload replaces the daemon without restarting the unit, as an upgrade does.
        for action in ["restart", "reload"] {
            machine.run(&format!("systemctl {action} {unit}"));
            wait_for_success("coffer secret ls && coffer status");
        }
        machine.run("coffer cluster leave --force");
    }
    assert!(!machine.run("journalctl --no-pager").contains("SWMKEY"));
    machine
}
