//! Uses Docker's client to test features that stacks and scripts rely on: service discovery, jobs,
//! task containers and logs.

use std::fs;

use coffer_tests::engine::Engine;
use coffer_tests::{Node, Run, wait_until};

const STACK: &str = r#"
version: "3.8"
services:
  db:
    image: box:1
    command: sh -c 'echo from-db >/index.html; exec httpd -f -p 80 -h /'
    stop_grace_period: 0s
    ports: [{ target: 80, mode: host }]
    networks: [default, proxy]
    logging: { driver: local, options: { max-size: 1m } }
  web:
    image: box:1
    command: sh -c 'test -t 0 && echo terminal; until busybox wget -qO- http://db; do sleep 0.1; done; sleep 1000'
    stop_grace_period: 2s
    tty: true
    stdin_open: true
networks:
  proxy: { external: true }
"#;

struct Machine {
    engine: Engine,
    node: Node,
}

impl Machine {
    /// Runs Docker's client against Coffer's socket. A `~` stands for a space inside an argument.
    fn docker(&self, line: &str) -> Run {
        let mut docker = self.engine.client();
        docker.env("DOCKER_HOST", format!("unix://{}", self.node.socket().display()));
        docker.env("DOCKER_CONFIG", self.node.scratch().path("client"));
        Run::execute(docker.args(line.split(' ').map(|word| word.replace('~', " "))), b"")
    }

    fn bridges(&self) -> String {
        self.engine.call("GET", "/networks", "").expect("the engine responds").body
    }

    fn run_job(&self, flags: &str) {
        let fetch = "until~busybox~wget~-qO-~http://shop_db;~do~sleep~0.1;~done";
        let create_command = "service create --no-resolve-image --name migrate --network proxy";
        assert!(
            self.docker(&format!("{create_command} {flags} box:1 sh -c {fetch}"))
                .assert_ok()
                .contains("job complete")
        );
    }
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn stack_networks_connect_services_and_jobs_then_clean_up() {
    let engine = Engine::with_networks();
    let _ = engine.image();
    let node = Node::for_test();
    let machine = Machine { node: node.with_environment(engine.environment()), engine };
    let daemon = machine.node.start_cluster();
    let file = machine.node.scratch().path("stack.yml");
    fs::write(&file, STACK).unwrap();
    let deploy = format!("stack deploy --resolve-image never -c {} shop", file.display());
    assert!(
        machine.docker(&deploy).stderr.contains("declared as external, but could not be found")
    );
    let internal = machine.docker("network create -d overlay --internal proxy");
    assert!(internal.stderr.contains("Internal is not supported"), "{internal:?}");
    assert_eq!(
        machine.docker("network create -d overlay --attachable proxy").assert_ok_trimmed(),
        "proxy"
    );
    assert_eq!(
        machine.docker("network inspect -f {{.Attachable}} proxy").assert_ok_trimmed(),
        "true"
    );
    wait_until("the cluster supports networks", || machine.docker(&deploy).code == Some(0));
    wait_until("web has a terminal and has reached db", || {
        machine.docker("service logs --raw shop_web").stdout.starts_with("terminal\r\n")
            && machine.node.coffer(&["service", "logs", "shop_web"]).stdout.contains("from-db")
    });
    assert!(machine.bridges().contains("10.213.1.0/24"), "{}", machine.bridges());
    let ports = || machine.docker("service ps --format {{.Ports}} shop_db").assert_ok();
    wait_until("the published port is reported", || ports().contains("->80/tcp"));
    let task = machine.docker("service ps -q shop_db").assert_ok_trimmed();
    let container = machine
        .docker(&format!("inspect -f {{{{.Status.ContainerStatus.ContainerID}}}} {task}"))
        .assert_ok_trimmed();
    assert_eq!(
        machine.docker(&format!("exec {container} cat /index.html")).assert_ok_trimmed(),
        "from-db"
    );
    let coffer_ps = machine.node.coffer(&[
        "service",
        "ps",
        "--format",
        "{{.ContainerID}} {{.Ports}}",
        "shop_db",
    ]);
    assert_eq!(coffer_ps.assert_ok(), format!("{container} {}", ports()));
    let driver =
        machine.docker(&format!("inspect -f {{{{.HostConfig.LogConfig.Type}}}} {container}"));
    assert_eq!(driver.assert_ok_trimmed(), "local");
    for (flags, expected) in [
        ("--mode replicated-job --replicas 2 --max-concurrent 1", "0/1 (2/2 completed)\n"),
        ("--mode global-job", "0/0 (1/1 completed)\n"),
    ] {
        machine.run_job(flags);
        assert!(
            machine.docker("service update --force migrate").assert_ok().contains("job complete")
        );
        assert_eq!(
            machine.docker("service ls -f name=migrate --format {{.Replicas}}").assert_ok(),
            expected
        );
        machine.docker("service rm migrate").assert_ok();
    }
    assert!(machine.docker("network rm proxy").stderr.contains("is in use by service shop_db"));
    assert!(machine.docker("stack rm shop").assert_ok().contains("Removing network shop_default"));
    wait_until("the stack has no tasks", || machine.docker("stack ps -q shop").stdout.is_empty());
    let running =
        machine.engine.call("GET", "/containers/json", "").expect("the engine responds").body;
    assert!(!running.contains("shop_web"), "{running}");
    machine.docker("network rm proxy").assert_ok();
    wait_until("the bridges are gone", || !machine.bridges().contains("coffer.network"));
    // Tasks must not reach containers on a network that was not created for them.
    machine.docker("network create private").assert_ok();
    machine
        .node
        .coffer(&[
            "service",
            "create",
            "-d",
            "--name",
            "spy",
            "--network",
            "private",
            "box:1",
            "true",
        ])
        .assert_ok();
    wait_until("the task is rejected", || {
        super::states(&machine.node, "spy").contains("Coffer did not create")
    });
    daemon.stop();
}
