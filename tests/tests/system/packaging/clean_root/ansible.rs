//! Runs the playbook of `docs/how-to/ansible.md` twice, against machines with real systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use coffer_tests::hosts::Hosts;
use coffer_tests::node::clean_command;
use coffer_tests::{Run, Scratch, programs};

use super::{Machine, guide_blocks};

/// Stands in for `ssh`, whose last two arguments are the host and the command.
const SSH: &str = r#"#!/bin/bash
echo "$*" >>"$(dirname "$0")/arguments"
target=$(cat "$(dirname "$0")/${*: -2:1}.pid")
exec nsenter --target "$target" --mount --uts --ipc --net --pid --cgroup \
	env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin sh -c "${*: -1}"
"#;

/// Records the client's arguments.
const RECORDER: &str = "#!/bin/sh\necho \"$*\" >>/var/log/arguments\nexec /usr/bin/coffer \"$@\"\n";

/// Saves the guide's files, for these machines.
fn write_project(project: &Scratch, hosts: &Hosts, machines: &[Machine]) {
    for (_, mut text) in guide_blocks("ansible.md", "The playbook") {
        for index in 0..machines.len() {
            text = text
                .replace(&format!("=10.0.0.{}", index + 1), &format!("={}", hosts.address(index)));
        }
        project.file(text.lines().next().unwrap().trim_start_matches("# "), text.as_bytes());
    }

    for (index, machine) in machines.iter().enumerate() {
        fs::copy(machine.scratch.path("pid"), project.path(&format!("host-{}.pid", index + 1)))
            .unwrap();
    }
    fs::copy(machines[0].scratch.path("packages/coffer.deb"), project.path("coffer.deb")).unwrap();
    fs::set_permissions(project.file("ssh", SSH.as_bytes()), PermissionsExt::from_mode(0o755))
        .unwrap();
}

/// Runs the playbook at its most talkative, and returns the output.
fn play(project: &Scratch) -> String {
    let mut ansible = clean_command(Path::new("ansible-playbook"));
    ansible.args(["-vvv", "-i", "inventory.ini", "coffer.yml"]).current_dir(project.dir());
    ansible.env("PATH", programs::install(project, &["ansible"])).env("HOME", project.dir());
    ansible.env("ANSIBLE_SSH_EXECUTABLE", project.path("ssh"));
    ansible.env("ANSIBLE_SSH_TRANSFER_METHOD", "piped").env("ANSIBLE_REMOTE_USER", "root");

    let run = Run::execute(&mut ansible, b"");
    assert_eq!(run.code, Some(0), "{}{}", run.stdout, run.stderr);
    run.stdout + &run.stderr
}

#[test]
#[ignore = "needs Ansible: run .ci/interop ansible"]
fn playbook_builds_a_cluster_and_then_changes_nothing() {
    let hosts = Hosts::for_test(4);
    let machines = [0, 1, 2, 3].map(|index| {
        let machine = Machine::with_debian_13(&["python3", "python3-apt", "xz-utils"]);
        machine.connect(&hosts, index);
        machine.write_file("/usr/local/bin/coffer", RECORDER);
        machine
    });
    let project = Scratch::new();
    write_project(&project, &hosts, &machines);

    let first = play(&project);
    let roles =
        machines[0].run("coffer node ls --format '{{.Status}}{{.ManagerStatus}}' | sort | xargs");
    assert_eq!(roles, "Ready ReadyLeader ReadyReachable ReadyReachable\n");

    let state =
        "coffer secret read shop/db-password; coffer access token ls -q; cat /root/shop-ci.token";
    let before = machines[0].run(state);
    let second = play(&project);
    assert_eq!(second.matches(" changed=0 ").count(), machines.len(), "{second}");
    assert_eq!(machines[0].run(state), before);

    let mut records = first + &second + &fs::read_to_string(project.path("arguments")).unwrap();
    records
        .extend(machines.iter().map(|machine| machine.run("journalctl; cat /var/log/arguments")));
    assert!(records.contains("cluster join --if-missing --token - "));
    for token in ["SWMTKN-1-", &machines[0].run("cat /root/shop-ci.token")] {
        assert!(!records.contains(token), "a token was recorded");
    }
}
