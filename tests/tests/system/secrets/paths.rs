//! Tests path names: listing, permissions, delivery and the commands that parse or print names.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Command;

use coffer_tests::engine::Engine;
use coffer_tests::{Node, Run, cluster, needs, vault_api, wait_until};

use crate::volumes::credentials::{read_credential, request_credential};

/// A path with every special character.
const ODD: &str = "Prod/a@b/\u{e4} cn=x,dc:y+~@example.com";

/// Runs a command line in which `ODD` stands for that path.
fn coffer(node: &Node, line: &str, input: &str) -> Run {
    let words = Vec::from_iter(line.split(' ').map(|word| word.replace("ODD", ODD)));
    node.coffer_with_input(&Vec::from_iter(words.iter().map(String::as_str)), input.as_bytes())
}

/// Creates secrets whose values are their names.
fn create(node: &Node, names: &[&str]) {
    for name in names {
        node.coffer_with_input(&["secret", "create", name, "-"], name.as_bytes()).assert_ok();
    }
}

#[track_caller]
fn assert_fails(run: &Run, text: &str) {
    assert!(run.code != Some(0) && run.stderr.contains(text), "{run:?}");
}

#[test]
fn prefixes_and_permissions_select_subtrees() {
    let [node] = vault_api::nodes();
    let daemon = node.start_cluster();
    create(&node, &["a-1", "a-2/x", "a-3", "p/s", "p/s/db", "p/s/x/y", "p/st/db", "P/s/db"]);
    let run_ok = |line: &str| coffer(&node, line, "x").assert_ok_trimmed();
    for (prefix, names) in [("p/s/", "p/s/db\np/s/x/y"), ("a-", "a-1\na-2/x\na-3"), ("P", "P/s/db")]
    {
        assert_eq!(run_ok(&format!("secret ls --format {{{{.Name}}}} {prefix}")), names);
    }
    run_ok("config create p/c -");
    run_ok("config create q/c -");
    assert_eq!(run_ok("config ls --format {{.Name}} q/"), "q/c");
    assert_fails(&coffer(&node, "secret create p/../x -", "x"), "invalid name");
    assert_fails(&coffer(&node, "secret create coffer/x -", "x"), "reserved");
    let token = vault_api::create_token_with_role(&node, "app", "reader", "p/s/*");
    run_ok("access grant app reader a-*");
    let login = format!("login {} --token-file -", run_ok("access login-line"));
    let as_app = |line: &str| {
        let mut command = Command::new(coffer_tests::binaries::coffer());
        command.env_clear().env("HOME", node.scratch().dir()).args(line.split(' '));
        Run::execute(&mut command, token.as_bytes())
    };
    as_app(&login).assert_success();
    assert_eq!(
        as_app("secret ls --format {{.Name}}").assert_ok_trimmed(),
        "a-1\na-3\np/s/db\np/s/x/y"
    );
    assert_eq!(as_app("secret ls --format {{.Name}} p/s/x").assert_ok_trimmed(), "p/s/x/y");
    as_app("can-i read secret/p/s/db").assert_success();
    assert_fails(&as_app("secret read P/s/db"), "not visible");
    daemon.stop();
}

#[test]
fn docker_api_creates_and_lists_plain_names_only() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    create(&node, &["plain", "prod/db"]);
    let send = |method: &str, body: &str| {
        let mut socket = UnixStream::connect(node.socket()).unwrap();
        let mut reply = String::new();
        let headers = "Host: docker\r\nConnection: close\r\nContent-Type: application/json";
        let request = format!(
            "{method} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        socket.write_all(request.as_bytes()).unwrap();
        socket.read_to_string(&mut reply).unwrap();
        reply
    };
    let listing = send("GET /v1.44/secrets", "");
    assert!(listing.contains("\"plain\"") && !listing.contains("prod/db"), "{listing}");
    let refused = send("POST /v1.44/configs/create", r#"{"Name":"a/b","Data":"YQ=="}"#);
    assert!(refused.contains(" 400 ") && refused.contains("invalid name, only 64"), "{refused}");
    daemon.stop();
}

#[test]
fn special_characters_work_in_commands_and_policies() {
    let [node] = vault_api::nodes();
    let daemon = node.start_cluster();
    let run_ok = |line: &str, input: &str| coffer(&node, line, input).assert_ok_trimmed();
    for class in ["secret", "config"] {
        let id = run_ok(&format!("{class} create ODD -"), "one");
        run_ok(&format!("{class} rotate ODD -"), "two");
        let mut edit = node.coffer_command(&[class, "edit", &id]);
        Run::execute(edit.env("EDITOR", "sed -i s/two/three/"), b"").assert_ok();
    }
    run_ok("secret activate ODD@1", "");
    vault_api::create_token_with_role(&node, "app", "reader", ODD);
    daemon.stop();
    let daemon = node.start();
    cluster::wait_for_write(&node);
    assert_eq!(run_ok("secret read ODD@3", ""), "three");
    assert_fails(&coffer(&node, "secret read ODD", ""), "append @current");
    assert_eq!(run_ok("run --secret \"source=ODD@2\",target=a -- cat /run/secrets/a", ""), "two");
    assert_eq!(
        run_ok("run --secret ODD@current -- grep -Rh one /run/secrets/", "").get(..3),
        Some("one")
    );
    let policy = run_ok("access export", "");
    assert!(policy.contains(&format!("grant app reader '{ODD}'")), "{policy}");
    run_ok("access revoke app reader ODD", "");
    coffer(&node, "access apply --yes -", &policy).assert_success();
    assert_eq!(run_ok("access export", ""), policy);
    run_ok("config rm ODD", "");
    assert!(run_ok("audit --object ODD --call Configs/Remove", "").contains("Prod/a@b/"));
    daemon.stop();
}

// Covers case 1 in docs/attacks.md.
#[test]
fn exec_prefix_sets_only_safe_and_distinct_variables() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    create(
        &node,
        &["p/s/api-key", "p/s/old", "p/st/x", "a/PATH", "b/x-y", "b/x/y", "c/1", "d-e", "d-f/g"],
    );
    vault_api::Client::socket(&node).delete("p/data/s/old").expect(204);
    coffer(&node, "secret create --json p/s/db -", r#"{"user":"u","port":1}"#).assert_ok();
    coffer(&node, "secret create --json e/ld -", r#"{"preload":"x"}"#).assert_ok();
    let exec = |prefix| {
        let mut command = node.coffer_command(&["exec", "--prefix", prefix, "--", "/usr/bin/env"]);
        Run::execute(
            command.env_clear().env("COFFER_HOST", format!("unix://{}", node.socket().display())),
            b"",
        )
    };
    for (prefix, expected) in [
        ("p/s/", "API_KEY=p/s/api-key DB_PORT=1 DB_USER=u"),
        ("p/s/db", "PORT=1 USER=u"),
        ("d-", "E=d-e"),
    ] {
        let run = exec(prefix);
        let variables = run.stdout.lines().filter(|line| !line.starts_with("COFFER_"));
        assert!(variables.eq(expected.split(' ')), "{run:?}");
    }
    for (prefix, error) in [
        ("p/s", "no readable secret"),
        ("a/", "refusing to set PATH"),
        ("e/", "refusing to set LD_PRELOAD"),
        ("b/", "would set the variable X_Y"),
        ("c/", "valid variable name"),
        ("", "expected a prefix"),
    ] {
        assert_fails(&exec(prefix), error);
    }
    daemon.stop();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn longest_path_reaches_a_unit_on_a_worker() {
    needs::root();
    let [manager, worker] = cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    cluster::add_worker(&worker, &manager);
    let path = "A/".repeat(511) + "db";
    create(&manager, &[&path]);
    manager
        .coffer(&["volume", "create", "shop", "--all-nodes", "--secret", &path])
        .assert_success();
    let read = || read_credential(request_credential(&worker, "shop.service", "db"));
    wait_until("the unit reads the secret", || read().as_deref() == Some(&path));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn stack_delivers_paths_to_a_stock_engine() {
    let engine = Engine::for_test();
    let image = engine.image();
    let node = Node::for_test();
    let node = node.listening_at(&engine.host(2377));
    let daemon = node.start_cluster();
    assert_eq!(engine.join(&engine.host(2377), &cluster::token(&node, "worker")).status, 200);
    create(&node, &[ODD]);
    let stack = format!(
        "services:\n  web:\n    image: {image}\n    stop_grace_period: 1ms\n    secrets: [db]\n    \
         command: [sh, -c, 'grep . /run/secrets/db; exec sleep 1000']\n\
         secrets: {{db: {{external: true, name: '{ODD}'}}}}\n"
    );
    coffer(&node, "stack deploy -d -c - shop", &stack).assert_success();
    node.wait_for_logs("shop_web", ODD);
    daemon.stop();
}

/// The task and its values are each about half of the largest message that a worker accepts.
#[test]
fn worker_receives_a_task_with_many_long_paths() {
    let [manager, worker] = cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    cluster::add_worker(&worker, &manager);
    let long_path = vec!["a".repeat(255); 4].join("/");
    let file = manager.scratch().path("env");
    manager.create_secret(&long_path, b"x");
    manager.coffer(&["audit", "--object", &long_path, "--log", "changes"]).assert_success();
    let variables = (0..20).map(|i| format!("V{i}={}", "v".repeat(50_000)));
    std::fs::write(&file, Vec::from_iter(variables).join("\n")).unwrap();
    let large_grants = ["b", "c", "d", "e"].map(|name| {
        manager.create_secret(name, &vec![1; 510_000]);
        format!("--secret={name}")
    });
    let grants = (0..990)
        .map(|i| format!("--secret=source={long_path},target={i:0250}"))
        .chain(large_grants);
    let line = format!(
        "service create -d --name web --constraint node.role==worker --env-file {} {} -- echo started",
        file.display(),
        Vec::from_iter(grants).join(" ")
    );
    manager.coffer(&Vec::from_iter(line.split(' '))).assert_ok();
    manager.wait_for_logs("web", "started");
}
