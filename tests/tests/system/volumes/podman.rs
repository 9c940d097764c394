//! Tests Debian 13's Podman under real systemd, as `docs/how-to/podman.md` describes it.

use std::path::Path;
use std::time::Duration;

use coffer_tests::binaries::build_init;
use coffer_tests::hosts::Hosts;
use coffer_tests::node::clean_command;
use coffer_tests::packages::debian_image;
use coffer_tests::{Run, assert_holds_for};

use crate::packaging::clean_root::Machine;

const PACKAGES: &[&str] =
    &["podman", "crun", "catatonit", "uidmap", "busybox-static", "docker.io", "docker-cli"];
const IMAGE: &str = "registry.example.com/shop";
const RESTART: &str = "--label coffer.on-rotation=restart";

/// An app that reads its password at its start and on `SIGHUP`, and exits if it is wrong. It needs a
/// moment to stop.
const APP: &str = r#"#!/bin/sh
load() {
	read -r password </run/secrets/db-password
	password=${DB_PASSWORD:-$password}
	[ "$password" != wrong ] || exit 1
	echo "$password" >/password
}
trap load HUP
trap 'sleep 0.3; touch /stopped-cleanly; exit 0' TERM
load
while :; do sleep 1 & wait; done
"#;

/// A script that builds the image. This machine has no controllers for control groups, and an
/// overlay as its root.
const PREPARE: &str = r#"set -e
mkdir -p /etc/containers/containers.conf.d /srv/image/bin
printf '[containers]\npids_limit = 0\nnetns = "none"\n' >/etc/containers/containers.conf.d/test.conf
printf '[storage]\ndriver = "vfs"\nrunroot = "/run/containers/storage"\ngraphroot = "/var/lib/containers/storage"\n' >/etc/containers/storage.conf
ln -sf /usr/share/zoneinfo/America/New_York /etc/localtime
cp /usr/bin/busybox /srv/image/bin
for name in sh cat sleep test touch; do ln -s busybox /srv/image/bin/$name; done
tar -C /srv/image -cf /srv/image.tar .
podman import --change 'CMD ["/app"]' /srv/image.tar registry.example.com/shop
dpkg --install /media/coffer.deb
"#;

/// Boots a machine that has the image, a cluster and the secret `db-password`.
fn machine(init_flags: &str) -> (Machine, String) {
    let machine = Machine::with_debian_13(PACKAGES);
    machine.write_file("/srv/image/app", APP);
    machine.run(PREPARE);

    let output = machine.run(&format!("coffer cluster init {init_flags}"));
    machine.run("printf one | coffer secret create db-password -");
    (machine, output)
}

/// Like `machine`, on a host that has never had Docker.
fn machine_without_docker(init_flags: &str) -> (Machine, String) {
    let (machine, output) = machine(init_flags);
    machine.run("systemctl disable --now docker.socket docker containerd; rm -f /run/docker.sock");
    machine.follow_guide("podman.md", "Set up a host");
    (machine, output)
}

impl Machine {
    /// Waits until the app in a container has this password.
    #[track_caller]
    fn wait_for_password(&self, engine: &str, container: &str, password: &str) {
        self.wait_for(&format!("{engine} exec {container} cat /password | grep -x {password}"));
    }

    #[track_caller]
    fn wait_for_holders(&self, expected: &str) {
        let names = "coffer volume ps --format {{.Name}} | LC_ALL=C sort | xargs";
        self.wait_for(&format!("{names} | tee /dev/stderr | grep -qx '{expected}'"));
    }

    #[track_caller]
    fn rotate(&self, password: &str) {
        self.run(&format!("printf {password} | coffer secret rotate --wait db-password -"));
    }

    fn invocation(&self, unit: &str) -> String {
        self.run(&format!("systemctl show --value --property InvocationID {unit}"))
    }
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn podman_and_docker_hold_the_same_volume() {
    let (machine, _) = machine("--volumes");
    machine.follow_guide("podman.md", "Set up a host");
    assert!(!machine.run("coffer volume setup-podman").contains("This adds"));
    machine.follow_guide("podman.md", "podman run");

    // A second container gets the volume without a call to the driver.
    machine.wait_for_holders("podman/shop");
    let mount = "--mount volume-driver=coffer,src=shop,dst=/run/secrets";
    machine.run(&format!(
        "set -e
        podman run -d --name signaled -v shop:/run/secrets --label coffer.on-rotation=SIGHUP {IMAGE}
        podman run -d --name passive -v shop:/run/secrets {IMAGE}
        docker import /srv/image.tar app
        docker run -d --name shop --network none {mount} {RESTART} app /app"
    ));
    machine.wait_for_holders("podman/passive podman/shop podman/signaled shop");
    machine.assert_refused("coffer volume rm shop", "--force");

    machine.rotate("two");
    for (engine, container) in [("podman", "shop"), ("podman", "signaled"), ("docker", "shop")] {
        assert_eq!(machine.run(&format!("{engine} exec {container} cat /password")), "two\n");
    }
    machine.run("podman exec shop test -e /stopped-cleanly");
    machine.run("podman exec signaled test ! -e /stopped-cleanly");
    machine.wait_for("coffer secret versions db-password | grep 'podman restart passive'");
    machine.wait_for("coffer audit --log opens --format json | grep 'container podman/signaled'");

    // Podman's copy of the volume goes, but Docker's container keeps its files.
    machine
        .assert_refused("coffer volume setup-podman --remove --yes", "first remove the containers");
    machine.run("podman rm --force --all && coffer volume setup-podman --remove --yes");
    machine.wait_for_holders("shop");
    assert_eq!(machine.run("docker exec shop cat /run/secrets/db-password"), "two");

    // Through Docker's socket, its containers would go unseen.
    machine.write_file(
        "/etc/containers/containers.conf.d/by-hand.conf",
        "[engine.volume_plugins]\ncoffer = \"/run/docker/plugins/coffer.sock\"\n",
    );
    machine.run("podman volume create --driver coffer shop");
    machine
        .assert_refused(&format!("podman run -v shop:/run/secrets {IMAGE} true"), "setup-podman");
    machine.try_run("podman volume rm --force shop");
    assert_eq!(machine.run("docker exec shop cat /run/secrets/db-password"), "two");
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn podman_containers_get_variables_through_the_init() {
    let (machine, _) = machine_without_docker("");
    let init = machine.add_file(&build_init(machine.scratch.dir()));
    machine.run(&format!("install {} /usr/bin", init.display()));

    machine.run("printf first | coffer secret create prod/shop/DB_PASSWORD -");
    machine.follow_guide("podman.md", "Variables");
    machine.wait_for_holders("podman/worker");

    machine.run("printf second | coffer secret rotate --wait prod/shop/DB_PASSWORD -");
    assert_eq!(machine.run("podman exec worker cat /password"), "second\n");
    assert!(machine.run("coffer status").starts_with("Healthy."));
    assert!(!machine.run("coffer volume ps 2>&1").contains("Docker"));
    machine.run("! grep -rl second /var/lib/containers/storage/vfs-containers /run/containers");

    // Podman's own init does not count.
    machine.run(&format!("podman run -d --name plain --init -v worker:/run/secrets {IMAGE}"));
    machine.wait_for("coffer volume ps 2>&1 | grep 'plain.*--init-path'");

    machine.run("systemctl stop podman.socket podman.service && podman restart plain");
    machine.wait_for("coffer status --format json | grep 'cannot query Podman'");
    machine.assert_refused("coffer volume rm worker", "--force");
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn quadlet_container_is_restarted_through_its_unit() {
    let (machine, _) = machine_without_docker("");
    machine.run("coffer volume create shop --secret db-password");
    machine.follow_guide("podman.md", "Quadlet");

    // This unit only starts a container, which claims to be its own.
    let run =
        format!("podman run -d --name claims --label PODMAN_SYSTEMD_UNIT=jobs.service {RESTART}");
    machine.run(&format!(
        "systemd-run --unit jobs sh -c '{run} -v shop:/run/secrets {IMAGE}; sleep 999'"
    ));
    machine.wait_for_holders("podman/claims web.service/systemd-web");
    let [web, jobs] = ["web", "jobs"].map(|unit| machine.invocation(unit));

    machine.rotate("two");
    for container in ["systemd-web", "claims"] {
        assert_eq!(machine.run(&format!("podman exec {container} cat /password")), "two\n");
    }
    assert_ne!(machine.invocation("web"), web);
    assert_eq!(machine.invocation("jobs"), jobs);
    machine.run("podman rm --force claims");

    // The failed unit has no container left, and a rollback still starts it.
    let wrong = "printf wrong | coffer secret rotate --wait db-password -";
    machine.assert_refused(wrong, "journalctl -u web.service");
    machine.run("coffer secret rollback --wait db-password");
    assert_eq!(machine.run("podman exec systemd-web cat /password"), "two\n");

    machine.run("systemctl stop web");
    machine.wait_for_holders("");
    machine.rotate("three");
    assert_holds_for("the unit stays stopped", Duration::from_secs(5), || {
        machine.try_run("systemctl is-active web").stdout == "inactive\n"
    });
    assert!(machine.run("coffer status").starts_with("Healthy."));
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn unit_owns_the_container_of_its_script_but_not_an_earlier_one() {
    let (machine, _) = machine_without_docker("");
    let options = format!("--volume shop:/run/secrets {RESTART} {IMAGE}");
    machine.write_file("/srv/run", &format!("#!/bin/bash\npodman run --rm --name web {options}\n"));
    machine.write_file(
        "/etc/systemd/system/web.service",
        "[Service]\nExecStartPre=podman start db\nExecStart=/srv/run\nExecStop=podman stop web\n\
         KillMode=process\n",
    );
    machine.run(&format!(
        "set -e
        coffer volume create shop --secret db-password
        podman volume create --driver coffer shop
        podman create --name db {options}
        chmod +x /srv/run
        systemctl start web"
    ));
    machine.wait_for_holders("podman/db web.service/web");

    machine.rotate("two");
    for container in ["db", "web"] {
        assert_eq!(machine.run(&format!("podman exec {container} cat /password")), "two\n");
    }
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn podman_with_other_storage_is_refused_a_volume() {
    let (machine, _) = machine_without_docker("");
    let podman = "podman --root /srv/other --runroot /run/other --storage-driver vfs";
    machine.run(&format!(
        "set -e
        coffer volume create shop --secret db-password
        {podman} import /srv/image.tar {IMAGE}
        {podman} volume create --driver coffer shop
        podman volume create --driver coffer shop"
    ));

    let run = format!("run --volume shop:/run/secrets {IMAGE} sh -c true --root /srv");
    machine.assert_refused(&format!("{podman} {run}"), "without --root");
    machine.run(&format!("podman {run}"));
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn redis_on_a_worker_rotates_while_a_manager_is_down() {
    let hosts = Hosts::for_test(4);
    let machines = [0, 1, 2, 3].map(|index| {
        let machine = Machine::with_debian_13(PACKAGES);
        machine.connect(&hosts, index);
        machine.write_file("/srv/image/app", APP);
        machine.run(PREPARE);
        machine
    });
    let [first, second, _, worker] = &machines;

    first.run(&format!("coffer cluster init --advertise-addr {}", hosts.address(0)));
    for (index, role) in [(1, "manager"), (2, "manager"), (3, "worker")] {
        let token = first.run(&format!("coffer cluster join-token -q {role}"));
        machines[index].run(&format!(
            "coffer cluster join --advertise-addr {} --token {} {}",
            hosts.address(index),
            token.trim(),
            hosts.address(0)
        ));
    }
    first.run("printf 'requirepass one' | coffer secret create redis.conf -");
    first.run("coffer node confirm $(coffer node ls --quiet --filter role=worker)");
    first.run("coffer volume create redis --secret redis.conf --node host-3");

    worker.follow_guide("podman.md", "Set up a host");
    let image = debian_image("tls-servers", &["nginx", "haproxy", "redis-server"]);
    let mut tar = clean_command(Path::new("tar"));
    tar.arg("-cf").arg(worker.scratch.path("packages/redis.tar")).arg(".");
    Run::execute(tar.current_dir(image), b"").assert_ok();
    worker.run(&format!(
        "set -e
        podman import /media/redis.tar redis
        podman volume create --driver coffer redis
        podman run -d --name redis --volume redis:/run/secrets {RESTART} \
            redis redis-server /run/secrets/redis.conf"
    ));
    let ping = |password| format!("podman exec redis redis-cli -a {password} ping | grep -x PONG");
    worker.wait_for(&ping("one"));
    second.wait_for("coffer volume ps | grep podman/redis");

    first.run("systemctl stop coffer");
    second.run("printf 'requirepass two' | coffer secret rotate --wait redis.conf -");
    worker.run(&ping("two"));

    let wrong = "printf 'no-such-setting 1' | coffer secret rotate --wait redis.conf -";
    second.assert_refused(wrong, "podman logs redis");
    second.run("coffer secret rollback --wait redis.conf");
    worker.run(&ping("two"));
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn container_of_a_oneshot_unit_is_retried_or_reported() {
    let (machine, output) = machine_without_docker("--autolock");
    let key = output.split_whitespace().find(|word| word.starts_with("SWMKEY")).unwrap();
    machine.follow_guide("podman.md", "After a reboot");
    machine.run(&format!(
        "set -e
        coffer volume create shop --secret db-password
        podman volume create --driver coffer shop
        podman create --name report --volume shop:/run/secrets {RESTART} {IMAGE}
        podman create --name once --volume shop:/run/secrets {RESTART} {IMAGE}
        cd /etc/systemd/system
        sed -e /^Restart/d -e s/report/once/ report.service >once.service
        systemctl enable --now report once"
    ));
    machine.wait_for_holders("podman/once podman/report");

    machine.reboot_by("systemctl reboot");
    machine.run(&format!("echo {key} | coffer cluster unlock"));

    machine.wait_for_password("podman", "report", "one");
    machine.wait_for("coffer status | grep 'failing: container podman/once'");
    machine.wait_for("coffer volume ps 2>&1 | grep 'podman start once'");

    machine.run("podman start once");
    machine.wait_for("coffer status | grep -x Healthy.");
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn podman_containers_start_once_a_rebooted_manager_is_unlocked() {
    let (machine, output) = machine_without_docker("--autolock");
    let key = output.split_whitespace().find(|word| word.starts_with("SWMKEY")).unwrap();
    machine.run("systemctl enable --now podman-restart");
    machine.follow_guide("podman.md", "podman run");
    machine.follow_guide("podman.md", "Quadlet");
    machine.run(&format!("podman run -d --name stopped -v shop:/run/secrets {RESTART} {IMAGE}"));
    machine.wait_for_holders("podman/shop podman/stopped web.service/systemd-web");
    machine.run("podman stop stopped");

    machine.reboot_by("systemctl reboot");
    assert_eq!(machine.run("podman ps --quiet"), "");
    machine.run(&format!("echo {key} | coffer cluster unlock"));

    machine.wait_for_password("podman", "shop", "one");
    machine.wait_for_password("podman", "systemd-web", "one");
    machine.wait_for("coffer status | grep -x Healthy.");
    machine.wait_for_holders("podman/shop web.service/systemd-web");
}

#[test]
#[ignore = "needs Podman: run .ci/interop podman"]
fn rootless_podman_gets_credentials_from_its_unit() {
    let (machine, _) = machine("");
    machine.run(&format!(
        "set -e
        useradd --create-home shop
        coffer volume create shop --secret db-password
        cd /
        su shop -c 'podman --storage-driver vfs import --change CMD=/app /srv/image.tar {IMAGE}'"
    ));
    machine.follow_guide("podman.md", "Rootless Podman");
    machine.run("systemctl daemon-reload && systemctl start shop");

    let has = |password| {
        format!("grep -x {password} ~shop/.local/share/containers/storage/vfs/dir/*/password")
    };
    machine.wait_for(&has("one"));
    machine.wait_for_holders("shop.service");

    machine.rotate("two");
    machine.run(&has("two"));
}
