//! Tests real systemd units that read secrets and certificates.

use std::path::Path;

use coffer_os::clock;
use coffer_pki::validity::Validity;
use coffer_tests::{faketime, wait_until};

use crate::packaging::clean_root::Machine;

const OPT_IN: &str = "Environment=COFFER_ON_ROTATION=restart";

/// Starts an instance of `shop@.service`, which appends the password to `/run/NAME.reads`.
fn start(machine: &Machine, name: &str, settings: &str, command: &str) {
    let unit = format!(
        "[Service]\nLoadCredential=pw:/run/coffer/credentials.sock\n{settings}\n\
         ExecStart=/bin/sh -c 'cat %d/pw >>/run/{name}.reads; {command}'"
    );
    machine.run(&format!("cat >/etc/systemd/system/shop@{name}.service <<'END'\n{unit}\nEND"));
    machine.run(&format!("systemctl daemon-reload && systemctl start shop@{name}"));
    wait_until("the unit has read the password", || reads(machine, name) == "1");
}

fn reads(machine: &Machine, name: &str) -> String {
    machine.try_run(&format!("cat /run/{name}.reads")).stdout
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn units_keep_their_version_unless_they_opt_into_restarts() {
    let machine = Machine::for_test();
    // Another program already uses the default node port.
    machine.run("systemd-run --unit=swarm --socket-property=ListenStream=0.0.0.0:2377 true");
    machine.run("apt-get install -y /media/coffer.deb");
    let output = machine.run("coffer cluster init --volumes");
    assert!(output.contains("192.0.2.1:2378"), "{output}");
    machine.run("printf 1 | coffer secret create pw -");
    machine.run("coffer volume create shop --secret pw");
    start(&machine, "restarted", OPT_IN, "grep -qv bad %d/pw && exec sleep infinity");
    start(&machine, "plain", "", "exec sleep infinity");
    start(
        &machine,
        "job",
        &format!("{OPT_IN} COFFER_WAIT_FOR=delivery\nType=oneshot\nRemainAfterExit=yes"),
        "true",
    );

    // The node port, the volume driver and the list of units that hold the secret all survive a
    // daemon restart.
    machine.run("systemctl restart coffer");
    machine.run("test -S /run/docker/plugins/coffer.sock");
    machine.run("printf 2 | coffer secret rotate pw -");
    let holders = || machine.try_run("coffer volume ps --format '{{.Name}} {{.Secrets}}'").stdout;
    wait_until("one unit is restarted", || {
        holders() == "shop@job.service pw@1\nshop@plain.service pw@1\nshop@restarted.service pw@2\n"
    });
    assert_eq!(["restarted", "plain", "job"].map(|name| reads(&machine, name)), ["12", "1", "1"]);
    let holders = || machine.run("coffer secret versions --format '{{.Version}}:{{.Holders}}' pw");
    assert_eq!(holders(), "2:1\n1:2\n");
    assert!(
        machine.run("coffer status").contains("stale programs still use an old version: secret pw")
    );
    let rotation =
        machine.try_run("printf 2 | coffer secret rotate --wait=opened --timeout 1s pw -");
    assert_eq!(rotation.code, Some(1), "{rotation:?}");
    assert!(rotation.stderr.contains("unit shop@plain.service on "), "{rotation:?}");
    assert!(!rotation.stderr.contains("shop@job"), "{rotation:?}");

    machine.run("systemctl restart shop@plain && systemctl stop shop@job");
    wait_until("nothing holds the old version", || holders() == "2:2\n1:0\n");
    wait_until("the audit names the units", || {
        let readers = machine.run("coffer audit reads --format '{{.Reader}} {{.Version}}' pw");
        ["job.service 1", "plain.service 2", "restarted.service 2"]
            .iter()
            .all(|reader| readers.contains(&format!("unit shop@{reader}\n")))
    });

    machine.run("systemctl stop shop@plain");
    let failed = machine.try_run("printf bad | coffer secret rotate --wait pw -");
    assert!(
        failed.stderr.contains(
            "(failing, v3): after its restart, it exited; see: journalctl -u shop@restarted.service"
        ),
        "{failed:?}"
    );
    machine.run("coffer secret rollback --wait pw");
    assert_eq!(["restarted", "plain"].map(|name| reads(&machine, name)), ["12bad2", "12"]);
    renewal_restarts_only_units_with_the_certificate(&machine);
}

fn renewal_restarts_only_units_with_the_certificate(machine: &Machine) {
    machine.run("coffer volume create proxy --cert web --secret pw");
    for (name, ids, opt_in) in [
        ("tls", "web.key.pem web.cert.pem", OPT_IN),
        ("manual", "web.both.pem", ""),
        ("other", "pw", OPT_IN),
    ] {
        let credentials =
            ids.split(' ').map(|id| format!("LoadCredential={id}:/run/coffer/credentials.sock"));
        let credentials = credentials.collect::<Vec<_>>().join("\n");
        let program = format!("/bin/sh -c 'printf x >>/run/{name}.reads; exec sleep infinity'");
        let unit = format!("[Service]\nType=exec\n{credentials}\n{opt_in}\nExecStart={program}");
        machine.run(&format!("cat >/etc/systemd/system/proxy@{name}.service <<'END'\n{unit}\nEND"));
        machine.run(&format!("systemctl start proxy@{name}"));
        wait_until("the unit has started", || reads(machine, name) == "x");
    }

    machine.run("coffer cert renew -d proxy");
    wait_until("the unit is restarted", || reads(machine, "tls") == "xx");
    wait_until("only the unit that did not opt in is outdated", || {
        machine.run("coffer volume ps --format '{{.Secrets}}' proxy")
            == "outdated certificate\npw@2\ncurrent certificate\n"
    });
    assert_eq!(["manual", "other"].map(|name| reads(machine, name)), ["x", "x"]);
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn unit_gets_a_valid_certificate_after_a_clock_jump() {
    let machine = Machine::for_test();
    let set_clock =
        |days: u32| machine.run(&format!("echo +{days}d >/run/draft; mv /run/draft /run/offset"));
    set_clock(0);
    machine.run("dpkg --install /media/coffer.deb");
    let library = machine.add_file(&faketime::library());
    for (name, value) in faketime::variables(&library, Path::new("/run/offset")) {
        machine.run(&format!("echo {name}={value} >>/etc/default/coffer"));
    }
    machine.run("systemctl restart coffer && coffer cluster init --volumes");
    machine.run("printf 1 | coffer secret create pw -");
    machine.run("coffer volume create shop --secret pw --cert tls");
    let settings = format!("{OPT_IN}\nLoadCredential=tls.cert.pem:/run/coffer/credentials.sock");
    start(&machine, "web", &settings, "cat %d/tls.cert.pem >/run/web.pem; exec sleep infinity");
    let is_certificate_valid = || {
        let pem = machine.try_run("cat /run/web.pem").stdout;
        let validity = Validity::from_first_certificate(pem.as_bytes())?;
        Some((validity.not_before_secs..validity.not_after_secs).contains(&clock::now().secs()))
    };
    wait_until("the unit has a certificate", || is_certificate_valid() == Some(true));

    set_clock(400);
    wait_until("the certificate is from the future", || is_certificate_valid() == Some(false));
    set_clock(0);
    wait_until("the time is set back", || {
        machine.try_run("coffer cluster time --set-back --yes").code == Some(0)
    });
    wait_until("the certificate is valid again", || is_certificate_valid() == Some(true));
    machine.run("printf 2 | coffer secret rotate --wait pw -");
    assert!(reads(&machine, "web").ends_with("12"), "{}", reads(&machine, "web"));
}

#[test]
#[ignore = "needs systemd: run .ci/run"]
fn unit_restarts_with_the_variables_of_its_folder() {
    let machine = Machine::for_test();
    machine.run("apt-get install -y /media/coffer.deb && coffer cluster init");
    let import = |text: &str| {
        machine
            .run(&format!("printf '{text}' | coffer import env --rotate --wait --prefix prod/ -"))
    };
    import("A=1\nPW=hunter2");
    machine.run("coffer volume create shop --folder prod/ --env");
    let unit = format!(
        "[Service]\nDynamicUser=yes\nStandardOutput=append:/run/shop.reads\n{OPT_IN}\n\
         LoadCredential=coffer.env:/run/coffer/credentials.sock\n\
         ExecStart=coffer exec --systemd -- sh -c 'echo $$A$$B; exec sleep infinity'"
    );
    machine.run(&format!("cat >/etc/systemd/system/shop.service <<'END'\n{unit}\nEND"));
    machine.run("systemctl daemon-reload && systemctl start shop");
    wait_until("the unit is listed", || machine.run("coffer volume ps").contains("shop.service"));
    import("B=b");
    import("A=2\nB=c");
    assert_eq!(reads(&machine, "shop"), "1\n1b\n2c\n");
    assert!(!machine.run("systemctl show shop; journalctl").contains("hunter2"));
    wait_until("the audit names the unit", || {
        machine.try_run("coffer audit reads prod/PW").stdout.contains("unit shop.service")
    });
}
