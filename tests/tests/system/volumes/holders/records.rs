//! Records what Docker reports about a container in each situation. The core's tests hold the fake
//! engine, and the interpretation of those reports, to the records.

use std::collections::BTreeMap;
use std::fs;
use std::process::Stdio;

use coffer_core::restarts::docker::{ContainerFacts, UNAVAILABLE};
use coffer_os::clock;
use coffer_tests::engine::Engine;
use coffer_tests::{Node, binaries, wait_until};
use rustix::process::Signal;

use crate::access::people::{as_root, words};
use crate::volumes::compose::{link_driver, node_for_engine};
use crate::volumes::notifications::{docker, remove_run_dir};

const POLICIES: [&str; 4] = ["no", "on-failure", "always", "unless-stopped"];

/// Each container is named `SITUATION.POLICY.EXIT_CODE`.
type Records = BTreeMap<String, ContainerFacts>;

/// Starts a container for each policy and exit code, and returns their names.
fn start(engine: &Engine, situation: &str, volume: &str, script: &str) -> Vec<String> {
    let mut names = Vec::new();
    for policy in POLICIES {
        for code in [0, 143] {
            names.push(format!("{situation}.{policy}.{code}"));
            start_one(engine, names.last().unwrap(), volume, script);
        }
    }
    names
}

fn start_one(engine: &Engine, name: &str, volume: &str, script: &str) {
    let [_, policy, code] = name.split('.').collect::<Vec<_>>()[..] else { panic!("{name}") };
    let line = format!(
        "run -d --network=none --name={name} --restart={policy} -e CODE={code} --stop-timeout=600 \
        --volume-driver=coffer -v {volume}:/run/secrets box:1 sh -c"
    );
    docker(engine, &line.split_whitespace().chain([script]).collect::<Vec<_>>()).assert_ok();
}

fn on_all(engine: &Engine, command: &str, names: &[String]) {
    docker(
        engine,
        &words(command).into_iter().chain(names.iter().map(String::as_str)).collect::<Vec<_>>(),
    );
}

fn inspect(engine: &Engine, node: &Node, name: &str) -> ContainerFacts {
    let client = coffer_runner::Engine::at(engine.socket());
    let mut facts = tokio::runtime::Runtime::new().unwrap().block_on(async {
        let details = client.inspect(name).await.unwrap();
        let requests = client.stop_requests(&[&details.id], clock::now()).await.unwrap();
        let request = requests.get(&details.id);
        assert!(!request.is_some_and(|request| request.is_of_inherited_run), "{name}");
        details.facts(request.map(|request| request.at), false)
    });
    facts.error = facts.error.replace(node.run_dir().to_str().unwrap(), "/run/coffer");

    // Coffer's advice follows its refusal, and names this host.
    if let Some(start) = facts.error.find(UNAVAILABLE) {
        facts.error.truncate(start + UNAVAILABLE.len());
    }
    facts
}

fn record(engine: &Engine, node: &Node, names: &[String]) -> Records {
    names.iter().map(|name| (name.clone(), inspect(engine, node, name))).collect()
}

/// Records a container once it satisfies `predicate`.
fn record_when(
    engine: &Engine,
    node: &Node,
    name: &str,
    predicate: fn(&ContainerFacts) -> bool,
) -> Records {
    let mut facts = ContainerFacts::default();
    wait_until(name, || {
        facts = inspect(engine, node, name);
        predicate(&facts)
    });
    [(name.to_owned(), facts)].into()
}

/// `COFFER_WRITE_VECTORS=1` rewrites the records of the engine that is in use.
#[test]
#[ignore = "takes minutes: run .ci/long docker-states"]
fn docker_reports_what_was_recorded() {
    const PROMPT: &str = "trap 'exit $CODE' TERM; while :; do sleep 1 & wait; done";
    /// This one exits only when it is told to for the second time.
    const SLOW: &str = r#"trap "trap 'exit $CODE' TERM" TERM; while :; do sleep 1 & wait; done"#;

    let mut engine = Engine::for_test();
    // Coffer must not start anything, so it gets no access to the engine.
    let node = node_for_engine(&engine).with_environment(vec![(
        "COFFERD_DOCKER_HOST".to_owned(),
        "unix:///nonexistent".to_owned(),
    )]);
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    for volume in ["shop", "lost"] {
        as_root(&node, &format!("volume create {volume} --secret pw"));
    }

    let mut records = Records::new();
    for (situation, script) in [("running", PROMPT), ("stopped", PROMPT), ("exited", "exit $CODE")]
    {
        let names = start(&engine, situation, "shop", script);
        for name in &names {
            if situation == "stopped" {
                docker(&engine, &["stop", name]).assert_ok();
            }
            let is_settled: fn(&ContainerFacts) -> bool =
                if situation == "running" { |_| true } else { |facts| facts.status != "running" };
            records.extend(record_when(&engine, &node, name, is_settled));
        }
        on_all(&engine, "rm -f", &names);
    }

    // No process gets a signal here, once the delay between its restarts is long enough.
    let looping = ["stopped-while-looping.on-failure.143".to_owned()];
    start_one(&engine, &looping[0], "shop", "exit $CODE");
    wait_until("it has crashed often", || {
        docker(&engine, &["inspect", "-f", "{{.RestartCount}}", &looping[0]]).stdout == "7\n"
    });
    on_all(&engine, "stop", &looping);
    records.extend(record(&engine, &node, &looping));
    on_all(&engine, "rm -f", &looping);

    let unmountable = start(&engine, "restarted-without-volume", "lost", PROMPT);
    let mut rebooted = start(&engine, "rebooted-without-volume", "lost", PROMPT);
    as_root(&node, "volume rm --force lost");
    on_all(&engine, "restart", &unmountable);
    records.extend(record(&engine, &node, &unmountable));
    on_all(&engine, "rm -f", &unmountable);

    rebooted.extend(start(&engine, "rebooted", "shop", PROMPT));
    let stopped = start(&engine, "stopped-and-rebooted", "shop", PROMPT);
    on_all(&engine, "stop", &stopped);
    rebooted.extend(stopped);

    let interrupted = start(&engine, "rebooted-while-stopping", "shop", SLOW);
    let host = format!("unix://{}", engine.socket().display());
    let mut clients = Vec::new();
    for name in &interrupted {
        let mut client = engine.client();
        client
            .args(["--host", &host, "stop", "-t", "600", name])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        clients.push(client.spawn().unwrap());

        let (_, facts) =
            record_when(&engine, &node, name, |facts| facts.was_killed).pop_first().unwrap();
        records.insert(name.replace("rebooted-while-stopping", "stopping"), facts);
    }
    rebooted.extend(interrupted);

    engine.shut_down();
    for mut client in clients {
        client.wait().unwrap();
    }
    engine.boot(&link_driver(&node));
    records.extend(record(&engine, &node, &rebooted));
    on_all(&engine, "rm -f", &rebooted);

    // Each container without a daemon delays the boot, so one must do.
    let orphan = ["rebooted-without-daemon.on-failure.143".to_owned()];
    docker(&engine, &words("volume rm lost")).assert_ok();
    start_one(&engine, &orphan[0], "shop", PROMPT);
    engine.shut_down();
    daemon.stop_with(Signal::TERM);
    remove_run_dir(&node);
    engine.boot("");
    records.extend(record(&engine, &node, &orphan));

    compare_with_file(&engine, &records);
}

fn compare_with_file(engine: &Engine, records: &Records) {
    let version = docker(engine, &words("version -f {{.Server.Version}}")).assert_ok();
    let version = version.split('.').take(2).collect::<Vec<_>>().join(".");
    let path = binaries::source_tree().join(format!("vault/vectors/docker/{version}.json"));

    let lines = records
        .iter()
        .map(|(name, facts)| format!("{name:?}: {}", serde_json::to_string(facts).unwrap()));
    let text = format!("{{\n{}\n}}\n", lines.collect::<Vec<_>>().join(",\n"));
    if std::env::var_os("COFFER_WRITE_VECTORS").is_some() {
        fs::write(&path, &text).unwrap();
    }

    for (recorded, actual) in fs::read_to_string(path).unwrap().lines().zip(text.lines()) {
        assert_eq!(recorded, actual);
    }
}
