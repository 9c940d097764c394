//! Tests certificates for containers and systemd units that Coffer does not run.

use coffer_tests::engine::Engine;
use coffer_tests::wait_until;

use super::compose::node_for_engine;
use super::credentials::{self, read_credential, request_credential};
use super::notifications::{docker, remove, wait_for_holders};
use crate::certs::files::{is_settled, parse_serials, program, renew, serial_of, wait_for_status};

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn renewal_notifies_only_containers_that_opt_in() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let daemon = node.start_cluster();
    node.coffer(&["volume", "create", "shop", "--cert", "web"]).assert_ok();
    let reads = |name| parse_serials(&docker(&engine, &["logs", name]).stdout);
    let mount = "--mount=type=volume,volume-driver=coffer,source=shop,target=/run/secrets";
    // The shell opens the file itself, because a short-lived reader may go unidentified.
    let script = program("trap ': </run/secrets/web/cert.pem; show' HUP; show");
    for (name, label) in [
        ("plain", "a=b"),
        ("restarted", "coffer.on-rotation=restart"),
        ("signaled", "coffer.on-rotation=HUP"),
    ] {
        let run_args = ["run", "-d", "--network=none", "--name", name, "--label", label, mount];
        docker(&engine, &[&run_args[..], &["box:1", "sh", "-c", &script]].concat()).assert_ok();
        wait_until("the container has started", || reads(name).len() == 1);
    }
    let expected = "plain current certificate nothing\nrestarted current certificate restart\nsignaled current certificate signal\n";
    wait_for_holders(&node, expected);
    renew(&node, "shop");
    let renewed = wait_for_status(&node, "shop", |cert| cert.is_current).remove(0).serial;
    for name in ["restarted", "signaled"] {
        wait_until(name, || reads(name)[1..] == [renewed.as_str()]);
    }
    wait_for_holders(&node, &expected.replace("plain current", "plain outdated"));
    assert_eq!(reads("plain").len(), 1);
    wait_for_status(&node, "shop", |cert| !cert.is_loaded);
    docker(&engine, &["rm", "-f", "plain"]).assert_ok();
    wait_for_status(&node, "shop", is_settled);
    remove(&engine, &["restarted", "signaled"]);
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn unit_gets_one_set_despite_a_renewal_between_loads() {
    let node = credentials::node();
    // The unit does not exist, so the daemon must not ask the host's systemd about it.
    let mut command = node.cofferd();
    command.env("PATH", "/nonexistent");
    let daemon = coffer_tests::Daemon::start(&node, command);
    node.coffer(&["cluster", "init"]).assert_ok();
    node.coffer(&["volume", "create", "shop", "--cert", "web,per=task"]).assert_success();
    let load = |id| read_credential(request_credential(&node, "shop.service", id));
    let renew_serial = || {
        renew(&node, "shop");
        wait_for_status(&node, "shop", |cert| cert.is_current).remove(0).serial
    };
    let first = wait_for_status(&node, "shop", is_settled).remove(0).serial;
    let chain = load("web.cert.pem").unwrap();
    let second = renew_serial();
    assert_eq!(serial_of(&load("web.key.pem").unwrap(), &chain), first);
    wait_for_holders(&node, "shop.service outdated certificate nothing\n");

    let chain = load("web.cert.pem").unwrap();
    assert_eq!(serial_of(&load("web.key.pem").unwrap(), &chain), second);
    wait_for_status(&node, "shop", is_settled);

    // After two renewals the matching key is gone, so the unit must fail.
    load("web.cert.pem").unwrap();
    assert_ne!(renew_serial(), renew_serial());
    assert_eq!(load("web.key.pem"), None);
    daemon.stop();
}
