//! Tests Docker Engines that reject containers or hang.

use coffer_tests::engine::Engine;
use coffer_tests::{cluster, wait_until};
use rustix::process::Signal;

use super::images::states;
use super::mixed::running_containers;

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn rejected_container_is_rescheduled_and_survives_an_engine_hang() {
    let bare_engine = Engine::for_test();
    let image_engine = Engine::for_test();
    image_engine.image();
    // Only this engine has the image.
    let response = image_engine.call("POST", "/images/box:1/tag?repo=localhost/box&tag=1", "");
    assert_eq!(response.unwrap().status, 201);
    let [manager, worker] = cluster::nodes::<2>();
    let manager = manager.with_environment(bare_engine.environment());
    let worker = worker.with_environment(image_engine.environment());
    let daemon = manager.start_cluster();
    let worker_daemon = worker.start();
    cluster::join(&worker, &manager, &cluster::token(&manager, "worker")).assert_ok();
    let create_args = ["service", "create", "-d", "--name", "web", "--replicas", "2"];
    let health = ["--health-cmd", "true", "--health-interval", "200ms", "--health-timeout", "1s"];
    let args = [&create_args[..], &health, &["localhost/box:1", "sleep", "1000"]].concat();
    wait_until("the cluster supports images", || manager.coffer(&args).code == Some(0));
    wait_until("both containers run on the engine with the image", || {
        running_containers(&image_engine).len() == 2
    });
    assert!(states(&manager, "web").contains("Rejected"), "{}", states(&manager, "web"));
    let before = running_containers(&image_engine);
    let are_healthy = || states(&manager, "web").matches("Running").count() == 2;
    wait_until("both tasks are healthy", are_healthy);
    image_engine.signal(Signal::STOP);
    let hung_count = || {
        let versions = manager.coffer(&["node", "ls", "--format", "{{.EngineVersion}}"]).stdout;
        versions.matches("Docker not responding").count()
    };
    wait_until("the node reports the hung engine", || hung_count() == 1);
    assert!(are_healthy(), "{}", states(&manager, "web"));
    image_engine.signal(Signal::CONT);
    wait_until("the engine responds again", || hung_count() == 0);
    assert_eq!(running_containers(&image_engine), before, "{}", states(&manager, "web"));
    worker_daemon.stop();
    daemon.stop();
}
