//! Tests a dedicated manager under its packaged unit.

use super::Machine;

const SWITCH: &str = "systemctl disable --now coffer && systemctl enable --now coffer-manager";

/// Starts a second daemon, as root, and defines the command `other` to talk to it.
const START_OTHER: &str = r#"
systemd-run --unit other -p Type=notify \
	cofferd --state-dir /srv/state --run-dir /srv/run --listen-addr 192.0.2.1:2400
printf '#!/bin/sh\nexec coffer -H unix:///srv/run/coffer.sock "$@"\n' | install /dev/fd/0 /usr/bin/other
"#;

/// A webhook's receiver, which appends what it gets to `/srv/received`.
const RECEIVER: &str = r#"systemd-run perl -MIO::Socket::INET -e '
	my $$server = IO::Socket::INET->new(LocalAddr => "127.0.0.1:8099", Listen => 5);
	while (my $$client = $$server->accept) {
		sysread $$client, my $$request, 65536;
		open my $$file, ">>", "/srv/received";
		print $$file $$request;
		print $$client "HTTP/1.1 204 No Content\r\n\r\n";
	}'"#;

const SETTINGS: &str = "cat >>/etc/default/coffer <<END
COFFERD_METRICS_ADDR=127.0.0.1:9238
COFFERD_AUDIT_JOURNAL=true
COFFERD_AUDIT_FILE=/srv/audit/log
END";

impl Machine {
    /// Returns the daemon's entry in `/proc`. Its parent is the supervisor.
    fn daemon_status(&self) -> String {
        self.run("cat /proc/$(cat /var/lib/coffer/lock)/status")
    }
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn dedicated_manager_does_a_managers_work_and_nothing_else() {
    let machine = Machine::for_test();
    machine.run("dpkg --install /media/coffer.deb");
    machine.run(&format!("{SETTINGS}\n{SWITCH}"));
    machine.run("systemd-analyze security --threshold=20 coffer-manager");

    machine.run("coffer cluster init");
    machine.run("printf one | coffer secret create pw -");
    let status = machine.daemon_status();
    assert!(
        status.contains("CapBnd:\t0000000000000000") && !status.contains("Uid:\t0"),
        "{status}"
    );
    assert!(!status.contains("VmLck:\t       0 kB"), "{status}");
    assert!(!machine.run("journalctl -u coffer-manager").contains("WARN"));

    places_work_only_on_others(&machine);
    reports_to_other_programs(&machine);
    backs_up_and_restores(&machine);
}

fn places_work_only_on_others(machine: &Machine) {
    for command in
        ["service create --name web -- true", "run -- true", "volume create v --secret pw"]
    {
        machine.assert_refused(&format!("coffer {command}"), "run no tasks and serve no volumes");
    }

    machine.run(START_OTHER);
    machine
        .run("other cluster join --token $(coffer cluster join-token -q manager) 192.0.2.1:2377");
    machine.run("coffer volume create v --secret pw --all-nodes");
    machine.run("coffer service create -d --name web --mode global --secret pw -- sleep 1000");
    machine.wait_for("other node ps | grep web.*Running");

    // It stays dedicated as a worker, and after it is promoted again.
    let id = machine.run("coffer node inspect -f {{.ID}} self");
    for (change, status) in [("demote", ""), ("promote", "Reachable")] {
        machine.wait_for(&format!("other node {change} {id}"));
        machine.wait_for(&format!(
            "other node ls --format '{{{{.Status}}}} {{{{.Mode}}}} {{{{.ManagerStatus}}}}' | grep -x 'Ready Dedicated {status}'"
        ));
        assert_eq!(machine.run(&format!("other node ps -q {id}")), "");
    }

    machine.run("coffer service rm web && coffer volume rm v");
    machine.wait_for("other node demote self");
    machine.wait_for("other cluster leave");
}

fn reports_to_other_programs(machine: &Machine) {
    machine.run("bash -c 'exec 3<>/dev/tcp/127.0.0.1/9238; printf \"GET /metrics HTTP/1.0\\r\\n\\r\\n\" >&3; grep ^coffer_secrets <&3'");

    // Both daemons are on one machine, so while there were two managers, either could get the port.
    machine.run("coffer cluster update --api-addr 127.0.0.1:2376");
    machine.run("bash -c ': </dev/tcp/127.0.0.1/2376' && coffer cluster api");
    machine.wait_for("journalctl -t coffer-audit | grep Secrets");

    machine.run(RECEIVER);
    machine.run("head -c 32 /dev/urandom | base64 | install -m 600 /dev/fd/0 /srv/key");
    machine.run("echo http://127.0.0.1:8099/ | coffer webhook set --key-file /srv/key -");
    machine.wait_for("coffer webhook test && grep -i webhook-signature /srv/received");
}

fn backs_up_and_restores(machine: &Machine) {
    let recipient = machine.run("coffer backup keygen /srv/identity");
    let flags = format!("--backup-dir /var/tmp/backups --backup-recipient {recipient}");
    machine.run(&format!("coffer cluster update --backup-every 6h {flags}"));
    machine.wait_for("coffer status --format json | grep 'cannot see /var/tmp'");

    let flags = format!("--backup-dir /srv/backups --backup-recipient {recipient}");
    machine.run(&format!("coffer cluster update --backup-every 6h {flags}"));

    // Do what the warnings say.
    for dir in ["/srv/audit", "/srv/backups"] {
        let install = format!("install -d -m 700 -o coffer-manager {dir}");
        let line = format!("ReadWritePaths={dir}");
        machine.wait_for(&format!("coffer status --format json | grep '{install}.*{line} '"));
        machine.run(&format!(
            "{install} && cd /etc/systemd/system && mkdir -p coffer-manager.service.d &&
            printf '[Service]\\n{line}\\n' >>coffer-manager.service.d/override.conf"
        ));
    }
    machine.run("systemctl daemon-reload && systemctl restart coffer-manager");
    machine.wait_for("coffer cluster update --backup-every 7h");
    machine.wait_for("test -s /srv/audit/log -a -s /srv/backups/*.age");

    machine.run("coffer cluster leave --force");
    machine.run("coffer backup restore -i /srv/identity /srv/backups/*.age");
    assert_eq!(machine.run("coffer secret read pw"), "one");
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn units_replace_each_other_without_harm_to_the_state() {
    let machine = Machine::for_test();
    let before = machine.files();
    machine.run("dpkg --install /media/coffer.deb");
    machine.run("coffer cluster init && printf one | coffer secret create pw -");
    let read = "test $(coffer secret read pw) = one";

    machine.run("! systemctl start coffer-manager && test $(stat -c %U /var/lib/coffer) = root");
    machine.run(&format!("systemctl is-active coffer && {SWITCH}"));
    machine.wait_for(read);

    // Neither a repetition nor a mistake stops the manager.
    let main_pid = || machine.run("systemctl show -p MainPID coffer-manager");
    let supervisor = main_pid();
    machine.run(&format!("{SWITCH} && ! systemctl restart coffer"));
    assert_eq!(main_pid(), supervisor);

    machine.run("systemctl stop coffer-manager && test ! -L /run/coffer/coffer.sock");
    machine.run("! systemctl start coffer");
    machine.wait_for("journalctl -u coffer | grep 'start coffer-manager.service instead'");
    machine.run("systemctl stop coffer && systemctl start coffer-manager");

    // Root's programs trust what they find in this directory.
    machine.run("! runuser -u coffer-manager -g coffer -- touch /run/coffer/credentials.sock");
    machine.wait_for("coffer node ls | grep Dedicated");
    let doctor = machine.try_run("coffer doctor").stdout;
    assert!(doctor.contains("/var/lib/coffer, 0700") && doctor.contains("0660"), "{doctor}");

    // A member of the group can look, and learns how to get more.
    let member = "setpriv --reuid 1234 --regid coffer --clear-groups coffer";
    machine.run(&format!("{member} node ls"));
    let grant = "coffer access grant local:coffer reader";
    machine.assert_refused(&format!("{member} secret read pw"), grant);

    // An upgrade replaces the daemon, but not its supervisor.
    let key =
        machine.run("coffer cluster update --autolock=true >&2 && coffer cluster unlock-key -q");
    let (supervisor, daemon) = (main_pid(), machine.run("cat /var/lib/coffer/lock"));
    assert!(machine.run("dpkg --install /media/later.deb 2>&1").contains("is now locked"));
    assert!(main_pid() == supervisor && machine.run("cat /var/lib/coffer/lock") != daemon);

    let unlock = format!("echo {} | coffer cluster unlock", key.trim_end());
    machine.run(&unlock);
    machine.wait_for(read);

    machine.run("dpkg --purge coffer && ! systemctl is-active coffer-manager");
    machine.run("dpkg --install /media/later.deb && systemctl is-active coffer-manager");
    machine.run("systemctl is-enabled coffer-manager && ! systemctl is-enabled coffer");

    machine.run("systemctl disable --now coffer-manager && chown -hR 0 /var/lib/coffer");
    machine.run(&format!("systemctl enable --now coffer && {unlock}"));
    machine.wait_for(&format!("{read} && coffer run -- true"));

    machine.run(&format!("{SWITCH} && COFFER_PURGE_STATE=yes dpkg --purge coffer"));
    machine.run("! getent passwd coffer-manager");
    let leftovers: Vec<_> = machine.files().symmetric_difference(&before).cloned().collect();
    assert!(leftovers.is_empty(), "{leftovers:?}");
}
