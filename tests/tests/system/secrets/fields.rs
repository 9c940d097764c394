//! Tests JSON objects: changing, reading and granting their fields.

use std::thread;

use coffer_tests::engine::Engine;
use coffer_tests::trace::{Trace, random_text};
use coffer_tests::{Node, Run, cluster, needs, wait_until};

use crate::volumes::credentials::{read_credential, request_credential};

const DB: &str = r#"{"user": "shop", "password": "one", "port": 5432.0, "empty": ""}"#;
/// A script that keeps printing the password.
const PRINT: &str = "while :; do echo \"<$(cat /run/secrets/password)>\"; sleep 0.2; done";

fn coffer(node: &Node, line: &str, input: &str) -> Run {
    node.coffer_with_input(&line.split(' ').collect::<Vec<_>>(), input.as_bytes())
}

#[track_caller]
fn assert_fails(run: Run, text: &str) {
    assert!(run.code != Some(0) && run.stderr.contains(text), "{run:?}");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn fields_are_changed_and_read_separately() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let run_ok = |line: &str, input: &str| coffer(&node, line, input).assert_ok_trimmed();
    run_ok("secret create --json db -", &format!("{DB}\n"));
    assert_eq!(run_ok("secret rotate --field password db -", "t\"wo"), "db version 2");
    assert!(run_ok("secret rotate --field password db -", "t\"wo").contains("nothing was changed"));
    assert_eq!(run_ok("secret read --field password db", ""), "t\"wo");
    assert_eq!(run_ok("exec --secret P=db@1,field=password -- printenv P", ""), "one");
    run_ok("secret rotate --field-rm empty db", "");
    run_ok("secret rotate --json --merge db -", r#"{"password":null,"tls":true}"#);
    assert_eq!(run_ok("secret read db", ""), r#"{"port":5432.0,"tls":true,"user":"shop"}"#);
    run_ok("secret create --field key --generate api", "");
    assert_eq!(run_ok("secret read --field key api", "").len(), 32);
    run_ok("secret create raw -", r#"{"a":1}"#);
    for (line, input, text) in [
        ("secret read --field gone db", "", "has no field \"gone\""),
        ("secret read --field a raw", "", "is raw bytes"),
        ("secret rotate --field a raw -", "x", "is raw bytes"),
        ("secret rotate --field a --if-version 1 db -", "x", "out of sequence"),
        ("secret rotate --field a db -", &"x".repeat(511_980), "less than 512000 bytes"),
        ("secret rotate --field-rm a db api", "", "one value at a time"),
        ("secret create --json bad -", "[1]", "not a valid JSON object"),
        ("config create --json --template-driver golang t -", "{}", "template cannot have fields"),
        ("run --secret source=db,field=a/b -- true", "", "set a target"),
    ] {
        assert_fails(coffer(&node, line, input), text);
    }
    assert_eq!(run_ok("secret rotate --json raw -", r#"{"a":1}"#), "raw version 2");
    run_ok("config create --json db -", DB);
    for class in ["secret", "config"] {
        let mut edit = node.coffer_command(&[class, "edit", "db"]);
        Run::execute(edit.env("EDITOR", "sed -i /port/d"), b"").assert_ok();
        let output = node.coffer(&[class, "inspect", "--pretty", "db"]).assert_ok();
        assert!(
            output.contains("(current), JSON object") && !output.contains("5432.0"),
            "{output}"
        );
    }
    assert_eq!(run_ok("secret read db", ""), r#"{"tls":true,"user":"shop"}"#);
    daemon.stop();
}

#[test]
fn concurrent_field_changes_are_all_kept() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    coffer(&nodes[0], "secret create --json db -", "{}").assert_ok();
    thread::scope(|scope| {
        for (field, node) in ('a'..='f').zip(nodes.iter().cycle()) {
            let line = format!("secret rotate --field {field} db -");
            scope.spawn(move || coffer(node, &line, "x").assert_ok());
        }
    });
    assert_eq!(coffer(&nodes[1], "secret read db", "").assert_ok_trimmed().matches('x').count(), 6);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn granted_field_follows_changes_and_cannot_be_removed() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let run_ok = |line: &str, input| coffer(&node, line, input).assert_ok_trimmed();
    run_ok("secret create --json db -", DB);
    run_ok("config create --template-driver golang url -", r#"{{ secret "user" }}@db:"#);
    let grants = "--secret source=db,field=user --secret source=db,field=empty --config url";
    let files = "/run/configs/url /run/secrets/empty";
    assert_eq!(run_ok(&format!("run {grants} -- cat {files}"), ""), "shop@db:");
    assert_eq!(run_ok("run --secret source=db,field=port,env=P -- printenv P", ""), "5432.0");
    node.create_service("web", &["source=db,field=password"], PRINT);
    run_ok("service update -d --update-monitor 100ms web", "");
    node.wait_for_logs("web", "<one>");
    daemon.stop();
    let daemon = node.start();
    cluster::wait_for_write(&node);
    coffer(&node, "secret rotate --canary 1 --field password db -", "two").assert_success();
    node.wait_for_logs("web", "<two>");
    coffer(&node, "secret rotate --field-rm password db", "").assert_refused(
        "cannot change secret 'db': version 3 has no field \"password\", which would break the following service: web. Change or remove the grants first",
    );
    daemon.stop();
}

// Covers case 5 in docs/attacks.md.
#[test]
#[ignore = "needs root: run .ci/run"]
fn worker_receives_only_the_granted_field() {
    needs::root();
    let [manager, worker] = cluster::nodes();
    let daemons = [manager.start_cluster(), worker.start()];
    cluster::add_worker(&worker, &manager);
    let [granted, other] = [(); 2].map(|()| random_text() + &random_text());
    let json = serde_json::json!({ "a": granted, "b": other, "c": "" }).to_string();
    coffer(&manager, "secret create --json db -", &json).assert_ok();
    let create_command =
        "volume create shop --all-nodes --secret source=db,field=a --secret source=db,field=c";
    coffer(&manager, create_command, "").assert_success();
    let read_field = |id| read_credential(request_credential(&worker, "shop.service", id));
    wait_until("the unit reads its field", || read_field("a").as_deref() == Some(&granted));
    let is_held = |value: &String| {
        !Trace::from_bytes(value.as_bytes()).matches_in(daemons[1].pid()).unwrap().is_empty()
    };
    assert_eq!([&granted, &other].map(is_held), [true, false]);
    let update_command =
        "volume update shop --secret-rm db,field=a --secret-add source=db,field=b,target=a";
    coffer(&manager, update_command, "").assert_success();
    wait_until("the file has the other field", || read_field("a").as_deref() == Some(&other));
    assert_eq!(read_field("c").as_deref(), Some(""));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn stock_engine_keeps_stack_fields_across_docker_updates() {
    let engine = Engine::for_test();
    let image = engine.image();
    let node = Node::for_test();
    let node = node.listening_at(&engine.host(2377));
    let daemon = node.start_cluster();
    assert_eq!(engine.join(&engine.host(2377), &cluster::token(&node, "worker")).status, 200);
    coffer(&node, "secret create --json db -", DB).assert_ok();
    let file = |field: &str| {
        let command = "[sh, -c, 'echo $$ROUND: $$(cat /run/secrets/*).; exec sleep 1000']";
        let text = format!(
            "services:\n  web:\n    image: {image}\n    command: {command}\n    \
             stop_grace_period: 1ms\n    secrets: [{{source: db, field: {field}}}]\n\
             secrets: {{db: {{external: true}}}}\n"
        );
        node.scratch().file(field, text.as_bytes()).display().to_string()
    };
    let deploy = format!("stack deploy -d -c {} -c {} shop", file("user"), file("password"));
    coffer(&node, &deploy, "").assert_success();
    node.wait_for_logs("shop_web", ": oneshop.");
    let mut docker = engine.client();
    docker.env("DOCKER_HOST", format!("unix://{}", node.socket().display()));
    Run::execute(docker.args("service update -d --env-add ROUND=2 shop_web".split(' ')), b"")
        .assert_success();
    node.wait_for_logs("shop_web", "2: oneshop.");
    daemon.stop();
}
