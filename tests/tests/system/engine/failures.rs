//! Tests Docker Engines that reject containers or hang.

use coffer_tests::engine::Engine;
use coffer_tests::{cluster, wait_until};
use rustix::process::Signal;

use super::images::states;
use super::mixed::running;

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn rejected_container_is_rescheduled_and_survives_an_engine_hang() {
    let without = Engine::for_test();
    let with = Engine::for_test();
    with.image();
    // Only this engine has the image.
    let tagged = with.call("POST", "/images/box:1/tag?repo=localhost/box&tag=1", "");
    assert_eq!(tagged.unwrap().status, 201);
    let [manager, worker] = cluster::nodes::<2>();
    let manager = manager.with_environment(without.environment());
    let worker = worker.with_environment(with.environment());
    let daemon = manager.start_cluster();
    let working = worker.start();
    cluster::join(&worker, &manager, &cluster::token(&manager, "worker")).assert_ok();
    let create = ["service", "create", "-d", "--name", "web", "--replicas", "2"];
    let health = ["--health-cmd", "true", "--health-interval", "200ms", "--health-timeout", "1s"];
    let all = [&create[..], &health, &["localhost/box:1", "sleep", "1000"]].concat();
    wait_until("the cluster supports images", || manager.coffer(&all).code == Some(0));
    wait_until("both containers run on the engine with the image", || running(&with).len() == 2);
    assert!(states(&manager, "web").contains("Rejected"), "{}", states(&manager, "web"));
    let before = running(&with);
    let are_well = || states(&manager, "web").matches("Running").count() == 2;
    wait_until("both tasks are healthy", are_well);
    with.signal(Signal::STOP);
    let silent = || {
        let versions = manager.coffer(&["node", "ls", "--format", "{{.EngineVersion}}"]).stdout;
        versions.matches("Docker not responding").count()
    };
    wait_until("the node reports the hung engine", || silent() == 1);
    assert!(are_well(), "{}", states(&manager, "web"));
    with.signal(Signal::CONT);
    wait_until("the engine responds again", || silent() == 0);
    assert_eq!(running(&with), before, "{}", states(&manager, "web"));
    working.stop();
    daemon.stop();
}
