//! Tests a cluster of three managers, a Coffer worker that runs containers, and a stock Docker
//! Engine. Services must keep running while managers are killed.

use coffer_tests::engine::Engine;
use coffer_tests::wire::field;
use coffer_tests::{Daemon, Node, Run, Wire, cluster, wait_until};
use serde_json::Value;

use super::PORT;
use super::images::containers;

/// A script that sleeps until SIGTERM.
const SLEEPER: &str = "trap 'exit 0' TERM; while :; do sleep 0.1; done";

pub(super) fn running_containers(engine: &Engine) -> Vec<String> {
    let running =
        containers(engine).into_iter().filter(|container| container["State"] == "running");
    running.filter_map(|container| container["Id"].as_str().map(str::to_owned)).collect()
}

/// Reads three files in a container: a secret, the same secret in a subdirectory, and a config.
fn read(engine: &Engine, container: &str) -> String {
    let mut docker = engine.client();
    docker.env("DOCKER_HOST", format!("unix://{}", engine.socket().display()));
    let files = ["/run/secrets/pw", "/run/secrets/sub/dir/pw", "/app/conf"];
    Run::execute(docker.args(["exec", container, "cat"]).args(files), b"").stdout
}

/// Returns whether the service catalog has a node with this address.
fn is_in_catalog(manager: &Node, address: &str) -> bool {
    let expected = field(3, address.as_bytes());
    let response = Wire::of(manager).call("/coffer.v1.Catalog/Nodes", Vec::new());
    response.is_ok_and(|bytes| bytes.windows(expected.len()).any(|window| window == expected))
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn mixed_cluster_keeps_running_while_managers_are_killed() {
    let stock = Engine::for_test();
    let worker_engine = Engine::for_test();
    stock.image();
    let image = worker_engine.image();
    let manager_at = |port: u16| Node::for_test().listening_at(&stock.host(port));
    let managers: Vec<Node> = (PORT..PORT + 3).map(manager_at).collect();
    let worker = Node::for_test().with_address();
    let worker = worker.with_environment(worker_engine.environment());
    let mut daemons: Vec<Option<Daemon<'_>>> =
        cluster::form(&managers).into_iter().map(Some).collect();
    let token = cluster::token(&managers[0], "worker");
    let worker_daemon = worker.start();
    cluster::join(&worker, &managers[0], &token).assert_ok();
    let joined = stock.join(&stock.host(PORT), &token);
    assert_eq!(joined.status, 200, "{joined:?}\n{}", stock.log());
    managers[0].create_secret("pw", b"first");
    let create_args =
        ["service", "create", "-d", "--name", "web", "--replicas", "4", "--secret", "pw"];
    managers[0].coffer_with_input(&["config", "create", "conf", "-"], b"!").assert_ok();
    let nested_targets =
        ["--secret", "source=pw,target=sub/dir/pw", "--config", "source=conf,target=app/conf"];
    let create_args = [&create_args[..], &nested_targets].concat();
    let update_flags = ["--update-parallelism", "0", "--update-monitor", "100ms"];
    let args = [
        &create_args[..],
        &update_flags,
        &["--replicas-max-per-node", "2", image, "sh", "-c", SLEEPER],
    ];
    wait_until("the cluster supports images", || {
        managers[0].coffer(&args.concat()).code == Some(0)
    });
    wait_until("each engine runs two containers", || {
        [&stock, &worker_engine].map(|engine| running_containers(engine).len()) == [2, 2]
    });
    let original_ids = running_containers(&worker_engine);
    for round in 0..3 {
        let leader = cluster::leader(&managers.iter().collect::<Vec<_>>());
        daemons[leader].take().expect("the daemon is running").kill();
        let survivor = &managers[(leader + 1) % 3];
        let value = format!("value-{round}");
        wait_until("there is another leader", || {
            survivor.coffer_with_input(&["secret", "rotate", "pw", "-"], value.as_bytes()).code
                == Some(0)
        });
        let value = format!("{value}{value}!");
        wait_until("all containers read the new value", || {
            let engines =
                [&stock, &worker_engine].map(|engine| (engine, running_containers(engine)));
            engines.iter().all(|(engine, ids)| {
                ids.len() == 2 && ids.iter().all(|container| read(engine, container) == value)
            })
        });
        wait_until("the catalog has the stock engine's address", || {
            is_in_catalog(survivor, &stock.address())
        });
        daemons[leader] = Some(managers[leader].start());
        wait_until("the restarted manager is a voter again", || cluster::voters(survivor) == 3);
    }
    assert_eq!(
        running_containers(&worker_engine),
        original_ids,
        "the Coffer worker's containers should not be replaced"
    );
    let stopped =
        containers(&stock).into_iter().filter(|container: &Value| container["State"] != "running");
    assert!(stopped.count() <= 8, "only a few stopped containers should be kept for four slots");
    managers[0].coffer(&["service", "rm", "web"]).assert_ok();
    wait_until("no container is left", || {
        [&stock, &worker_engine].iter().all(|engine| containers(engine).is_empty())
    });
    worker_daemon.stop();
    daemons.into_iter().flatten().for_each(Daemon::stop);
}
