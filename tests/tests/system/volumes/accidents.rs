//! Tests what a container sees in its volume when a clock is wrong or a manager's disk is restored.

use coffer_os::clock;
use coffer_pki::validity::Validity;
use coffer_tests::cluster::{form, has_session, id, nodes, wait_for_write};
use coffer_tests::engine::Engine;
use coffer_tests::{faketime, wait_until};
use rustix::process::Signal;

use super::compose::node_for_engine;
use super::notifications::{docker, remove};
use crate::access::people::words;

const DAY: i64 = 86_400;

/// Starts a container named `app` with the volume `shop`.
fn start_app(engine: &Engine) {
    let command = "run -d --network=none --name app --volume-driver coffer -v shop:/run/secrets";
    docker(engine, &[words(command), words("box:1 sleep 1000")].concat()).assert_ok();
}

fn read_in_app(engine: &Engine, file: &str) -> String {
    docker(engine, &["exec", "app", "cat", &format!("/run/secrets/{file}")]).stdout
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_gets_a_valid_certificate_after_a_clock_jump() {
    let engine = Engine::for_test();
    let node = node_for_engine(&engine);
    let environment = faketime::environment(&node);
    let node = node.with_environment(environment);
    let _daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    node.coffer(&words("volume create shop --secret pw --cert tls")).assert_success();
    start_app(&engine);
    let is_certificate_valid = || {
        let validity =
            Validity::from_first_certificate(read_in_app(&engine, "tls/cert.pem").as_bytes())?;
        Some((validity.not_before_secs..validity.not_after_secs).contains(&clock::now().secs()))
    };
    assert_eq!(is_certificate_valid(), Some(true));

    faketime::step(&node, 400 * DAY);
    wait_until("the certificate is from the future", || is_certificate_valid() == Some(false));
    assert_eq!(read_in_app(&engine, "pw"), "one");
    faketime::step(&node, 0);
    wait_until("the time is set back", || {
        node.coffer(&words("cluster time --set-back --yes")).code == Some(0)
    });
    wait_until("the certificate is valid again", || is_certificate_valid() == Some(true));
    node.coffer_with_input(&words("secret rotate --wait pw -"), b"two").assert_success();
    assert_eq!(read_in_app(&engine, "pw"), "two");
    remove(&engine, &["app"]);
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn container_keeps_its_volume_when_its_manager_stops_serving() {
    let engine = Engine::for_test();
    let [restored, absent] = nodes::<2>();
    let nodes = [node_for_engine(&engine).with_address(), restored, absent];
    let [witness, restored, absent] = &nodes;
    let Ok([witness_daemon, restored_daemon, absent_daemon]) = <[_; 3]>::try_from(form(&nodes))
    else {
        panic!("each node has a daemon");
    };
    witness.create_secret("pw", b"one");
    witness.coffer(&words("volume create shop --all-nodes --secret pw")).assert_success();
    start_app(&engine);
    let witness_id = id(witness);

    restored_daemon.kill();
    let copy = restored.copy_disk();
    absent_daemon.kill();
    let restored_daemon = restored.start();
    wait_for_write(witness);
    witness.create_secret("lost", b"value");
    // The next entry carries the commit index to the disk.
    wait_for_write(witness);
    witness_daemon.signal(Signal::KILL);
    restored_daemon.kill();
    restored.restore_disk(&copy);
    let _majority = [restored.start(), absent.start()];
    wait_for_write(absent);
    let _witness_daemon = witness.start();
    wait_until("the witness stops", || {
        witness.coffer(&["status"]).stdout.contains("has stopped serving")
    });
    assert_eq!(read_in_app(&engine, "pw"), "one");

    // Follow the warning's advice.
    absent.coffer(&["node", "demote", &witness_id]).assert_success();
    wait_until("the witness is a worker", || has_session(witness));
    absent.coffer_with_input(&words("secret rotate pw -"), b"two").assert_success();
    wait_until("the container reads the new value", || read_in_app(&engine, "pw") == "two");
    remove(&engine, &["app"]);
}
