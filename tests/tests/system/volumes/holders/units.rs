//! Tests that what Coffer stops, it starts again, with a real systemd. Also tests the order of Coffer
//! and Docker at boot.

use coffer_tests::wait_until;

use crate::access::people::assert_refused;
use crate::packaging::clean_root::Machine;

/// A program that logs its password, and exits with 143 when it is stopped and `/run/slow` is gone.
const APP: &str = "trap 'while test -e /run/slow; do sleep 0.1; done; exit 143' TERM
cat $CREDENTIALS_DIRECTORY/pw >>/run/$1.log
while :; do sleep 1 & wait; done";

/// Starts two instances of a unit that can start only while `/run/allowed` exists.
fn machine_with_units() -> Machine {
    let machine = Machine::for_test();
    machine.run(&format!("cat >/run/app <<'END'\n{APP}\nEND"));
    machine.run(
        "dpkg --install /media/coffer.deb && coffer cluster init
        printf 1 | coffer secret create pw -
        coffer volume create shop --secret pw
        echo '[Unit]
        AssertPathExists=/run/allowed
        [Service]
        LoadCredential=pw:/run/coffer/credentials.sock
        Environment=COFFER_ON_ROTATION=restart
        ExecStart=/bin/sh /run/app %i' >/etc/systemd/system/shop@.service
        touch /run/allowed
        systemctl start shop@a shop@b",
    );

    wait_until("both units run", || {
        logs(&machine) == ["1", "1"]
            && machine.run("coffer volume ps --format {{.State}}") == "opened\nopened\n"
    });
    machine
}

fn logs(machine: &Machine) -> [String; 2] {
    ["a", "b"].map(|name| machine.try_run(&format!("cat /run/{name}.log")).stdout)
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn unit_that_cannot_start_again_stops_the_change() {
    let machine = machine_with_units();
    machine.run("rm /run/allowed");
    let rotation = machine.try_run("printf 2 | coffer secret rotate --wait pw -");
    assert_refused(rotation, "Coffer cannot start it; see: journalctl -u shop@a.service");
    assert!(machine.try_run("coffer status").stdout.contains("failing: unit shop@a.service"));
    machine.run("systemctl is-active shop@b");

    machine.run("touch /run/allowed");
    wait_until("both units have the change", || logs(&machine) == ["12", "12"]);

    // Removing the units ends the attempts.
    machine.run("rm /run/allowed");
    assert_refused(
        machine.try_run("printf 3 | coffer secret rotate --wait pw -"),
        "cannot start it",
    );
    machine.run(
        "systemctl stop 'shop@*'; rm /etc/systemd/system/shop@.service; systemctl daemon-reload",
    );
    wait_until("nothing is failing", || machine.try_run("coffer status").code == Some(0));
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn reboot_during_a_restart_loses_no_unit() {
    let machine = machine_with_units();
    machine.run("systemctl stop shop@b; touch /run/slow; printf 2 | coffer secret rotate pw -");
    wait_until("the restart has begun", || {
        machine.try_run("systemctl is-active shop@a").stdout == "deactivating\n"
    });

    // A shutdown cancels the start. The unit is not enabled, so the boot does not start it either.
    machine.run(
        "systemctl stop coffer
        systemctl stop --no-block shop@a
        rm /run/slow
        systemctl stop shop@a
        systemctl reset-failed
        umount --recursive --lazy /run/coffer/volumes || :
        rm -rf /run/coffer
        systemctl start coffer",
    );
    wait_until("the unit has started", || logs(&machine) == ["12", "1"]);
    machine.run("printf 2 | coffer secret rotate --wait pw -");
    assert_eq!(logs(&machine), ["12", "1"], "the stopped unit was started");
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn docker_starts_after_coffer_even_if_that_is_locked_or_failing() {
    let machine = Machine::for_test();
    // As in Docker's packages, its socket accepts connections long before it answers.
    machine.run(
        "dpkg --install /media/coffer.deb && coffer cluster init --volumes
        echo COFFERD_RUNNER=docker >>/etc/default/coffer
        printf '[Socket]\\nListenStream=/run/docker.sock' >/etc/systemd/system/docker.socket
        echo '[Service]
        Type=oneshot
        RemainAfterExit=yes
        ExecStart=/bin/sh -c \"ls /run/docker/plugins >/run/seen\"' >/etc/systemd/system/docker.service",
    );

    for (preparation, expected) in [
        ("true", "coffer.sock\n"),
        ("coffer cluster update --autolock=true", "coffer.sock\n"),
        ("echo COFFERD_DELIVERY=nonsense >>/etc/default/coffer", ""),
    ] {
        machine.run(&format!(
            "{preparation}; systemctl stop docker.socket docker coffer; systemctl start docker.socket"
        ));
        machine.run("systemctl start --no-block coffer docker; timeout 60 systemctl start docker");
        assert_eq!(machine.run("cat /run/seen"), expected, "{preparation}");
    }
}
