//! Tests `coffer import docker`, which reads a real swarm's secrets through a temporary service.

use coffer_tests::engine::Engine;
use coffer_tests::{Node, wait_until};
use serde_json::{Value, json};

use crate::engine::images::containers;

/// Base64 of `correct horse`.
const VALUE: &str = "Y29ycmVjdCBob3JzZQ==";

fn post(engine: &Engine, path: &str, body: &Value) {
    let response = engine.call("POST", path, &body.to_string()).expect("the engine responds");
    assert!([200, 201].contains(&response.status), "{path}: {response:?}");
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn swarm_import_copies_secrets_and_removes_its_temporary_service() {
    let engine = Engine::for_test();
    let image = engine.image();
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let init_request = json!({"ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": engine.address()});
    post(&engine, "/swarm/init", &init_request);
    let labels = json!({"env": "prod"});
    let secret = json!({"Name": "db-password", "Labels": labels, "Data": VALUE});
    post(&engine, "/secrets/create", &secret);
    let template = json!({"Name": "filled", "Data": VALUE, "Templating": {"Name": "golang"}});
    post(&engine, "/secrets/create", &template);
    post(&engine, "/configs/create", &json!({"Name": "web", "Data": VALUE}));
    let socket = format!("unix://{}", engine.socket().display());
    let import = |args: &[&str]| {
        let base_args =
            ["import", "docker", "--docker-host", &socket, "--format", "{{.Source}}: {{.Result}}"];
        node.coffer(&[&base_args[..], args].concat())
    };
    let assert_nothing_is_left = || {
        let services = engine.call("GET", "/services", "").expect("the engine responds");
        assert_eq!(services.body.trim(), "[]");
        wait_until("the temporary container is gone", || containers(&engine).is_empty());
    };
    // This image does not exist.
    let failed = import(&["--image", "box:none", "db-password"]);
    assert_eq!((failed.code, failed.stdout.as_str()), (Some(1), "secret db-password: failed\n"));
    assert_nothing_is_left();
    let run = import(&["--image", image, "--configs"]);
    let expected = "config web: created\nsecret filled: failed\nsecret db-password: created\n";
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), expected), "{run:?}\n{}", engine.log());
    assert_nothing_is_left();
    let listing = node.coffer(&["secret", "ls", "-f", "label=env=prod", "--format", "{{.Name}}"]);
    assert_eq!(listing.assert_ok(), "db-password\n");
    for object in ["secret db-password", "config web"] {
        let (class, name) = object.split_once(' ').expect("two words");
        let rotation = node.coffer_with_input(&[class, "rotate", name, "-"], b"correct horse");
        assert_eq!(
            rotation.assert_ok(),
            format!("{name} already has this value: nothing was changed\n")
        );
    }
    // The plaintext must not be in the engine's logs or any of its other files.
    let dir =
        engine.socket().parent().expect("the socket has a parent directory").display().to_string();
    engine.run_inside(&format!("! grep -rqs 'correct horse' {dir}/data"));
    daemon.stop();
}
