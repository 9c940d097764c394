//! Tests creating, updating and removing a stack from a Compose file.

use std::fs;

use coffer_tests::{Node, Run, wait_until};

const FILE: &str = r#"
services:
  web:
    command: ["sh", "-c", "while :; do now=$$(cd /run/secrets/..data/ && cat pw word); [ \"$$now\" = \"$$old\" ] || echo reads $$now; old=$$now; sleep 0.05; done"]
    secrets: [pw, word]
  idle:
    command: sleep 1000
    secrets: [old]
secrets:
  pw: { file: ./pw.txt }
  word: { environment: WORD }
  old: { content: nothing }
"#;

#[test]
#[ignore = "slow: run .ci/run"]
fn a_stack_is_deployed_changed_in_place_and_removed() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let dir = node.scratch().path("stack");
    fs::create_dir(&dir).unwrap();
    let file = dir.join("stack.yml");
    let write = |name: &str, text: &str| fs::write(dir.join(name), text).unwrap();
    write("stack.yml", FILE);
    write("pw.txt", "one");
    let deploy = |word: &str, extra_args: &[&str]| {
        let args = ["stack", "deploy", "-c", file.to_str().unwrap(), "shop"];
        let mut command = node.coffer_command(&[&args[..], extra_args].concat());
        Run::execute(command.env("WORD", word), b"").assert_ok()
    };
    let output = deploy("here", &[]);
    let expected = [
        "secret shop_pw",
        "secret shop_word",
        "secret shop_old",
        "service shop_web",
        "service shop_idle",
    ];
    assert_eq!(output, expected.map(|part| format!("Creating {part}\n")).concat());
    node.wait_for_logs("shop_web", "reads onehere");
    assert_eq!(
        node.coffer(&["stack", "ls", "--format", "{{.Name}} {{.Services}}"]).assert_ok(),
        "shop 2\n"
    );
    let tasks = || node.coffer(&["stack", "ps", "-q", "shop"]).assert_ok();
    wait_until("both tasks exist", || tasks().lines().count() == 2);
    let before = tasks();
    // Both secrets change atomically, and the tasks keep running.
    write("pw.txt", "two");
    let rotated = deploy("there", &["--detach=false", "-q"]);
    assert!(
        rotated.contains(
            "Rotating secret shop_pw to version 2\nRotating secret shop_word to version 2\n"
        ),
        "{rotated}"
    );
    let (output, _) = node.wait_for_logs("shop_web", "reads twothere");
    assert!(!output.contains("twohere") && !output.contains("onethere"), "{output}");
    assert_eq!(tasks(), before);
    assert!(!deploy("there", &[]).contains("Rotating"), "nothing changed");
    // With `--prune`, unused objects that are no longer in the file are removed.
    write("stack.yml", FILE.split("  idle:").next().unwrap());
    let text = fs::read_to_string(&file).unwrap()
        + "secrets: { pw: { file: pw.txt }, word: { content: x } }";
    write("stack.yml", &text);
    let pruned = deploy("", &["--prune=services,secrets"]);
    assert!(
        pruned.contains("Removing service shop_idle\n")
            && pruned.contains("Removing secret shop_old\n"),
        "{pruned}"
    );
    let services = node.coffer(&["stack", "services", "--format", "{{.Name}}", "shop"]).assert_ok();
    assert_eq!(services, "shop_web\n");
    // A secret that a rollback would need is kept.
    let text = fs::read_to_string(&file).unwrap().replace("[pw, word]", "[pw]");
    write("stack.yml", &text.replace("word: { content: x }", ""));
    let args = ["stack", "deploy", "--prune=secrets", "-c", file.to_str().unwrap(), "shop"];
    let run = node.coffer(&args);
    assert!(run.code == Some(0) && run.stderr.contains("keeping secret shop_word"), "{run:?}");
    let removed = node.coffer(&["stack", "rm", "shop"]).assert_ok();
    assert_eq!(
        removed,
        "Removing service shop_web\nRemoving secret shop_pw\nRemoving secret shop_word\n"
    );
    assert_eq!(node.coffer(&["secret", "ls", "-q"]).assert_ok(), "");
    let second_rm = node.coffer(&["stack", "rm", "shop"]);
    assert_eq!(
        (second_rm.code, second_rm.stderr.as_str()),
        (Some(0), "Nothing found in stack: shop\n")
    );
    daemon.stop();
}

#[test]
fn invalid_stack_changes_nothing() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("own", b"one");
    let create_args = ["service", "create", "-d", "--name", "shop_web", "--", "sleep", "1000"];
    node.coffer(&create_args).assert_ok();
    let services = |values: &str| format!("secrets: {values}\nservices: {{ a: {{ command: x }} }}");
    for (text, flag, expected) in [
        (
            services("{ a: { content: x }, b: { file: /nothing } }"),
            "",
            "open /nothing: no such file",
        ),
        (
            services("{ a: { content: x }, b: { environment: NOT_SET } }"),
            "",
            "secret b: the environment variable NOT_SET is not set",
        ),
        (services("{ a: { content: x }, b: { external: true } }"), "", "secret not found: b"),
        (
            services("{ a: { content: x }, b: { content: two, name: own } }"),
            "",
            "secret own already exists and does not belong to this stack",
        ),
        (
            "services: { web: { command: x } }\nsecrets: { a: { content: x } }".to_owned(),
            "",
            "service shop_web already exists and does not belong to this stack",
        ),
        (
            "services: { a: { command: x, secrets: [{ source: a, target: /etc/a }] } }\n\
             secrets: { a: { content: x } }"
                .to_owned(),
            "",
            "service shop_a: a command's secrets must be under",
        ),
        (String::new(), "--prune", "top-level object must be a mapping"),
        ("services: {}".to_owned(), "--prune", "to do that, run: coffer stack rm shop"),
    ] {
        let args = ["stack", "deploy", "-c", "-", "shop", flag];
        let args = if flag.is_empty() { &args[..5] } else { &args };
        let refused = node.coffer_with_input(args, text.as_bytes());
        assert_eq!(refused.code, Some(1), "{refused:?}");
        assert!(refused.stderr.contains(expected) && refused.stdout.is_empty(), "{refused:?}");
        let secrets = node.coffer(&["secret", "ls", "--format", "{{.Name}}"]).assert_ok();
        assert_eq!(secrets, "own\n", "{text}");
    }
    assert_eq!(node.coffer(&["secret", "versions", "-q", "own"]).assert_ok(), "1\n");
    daemon.stop();
}

#[test]
fn deploy_rejected_halfway_is_rolled_back() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let coffer = |line: &str| node.coffer(&line.split(' ').collect::<Vec<_>>()).assert_ok();
    let deploy = |text: &str| {
        node.coffer_with_input(&["stack", "deploy", "--prune", "-c", "-", "shop"], text.as_bytes())
    };
    let first = "
        services:
          a: { command: sleep 1000, configs: [site] }
          old: { command: sleep 1000, deploy: { replicas: 0 } }
        configs: { site: { content: one } }";
    deploy(first).assert_ok();
    // This name conflicts with the stack's last service, which only the cluster can detect.
    coffer("service create -d --replicas 0 --name shop_Z -- sleep 1000");
    let snapshot = || {
        [
            "service inspect --format {{.Spec}} shop_a shop_old",
            "service ls --format {{.Name}}",
            "config inspect --format {{.Spec}} shop_site",
            "secret ls -q",
        ]
        .map(coffer)
    };
    let before = snapshot();
    let second = "
        services:
          a: { command: sleep 2000, configs: [site], secrets: [pw] }
          b: { command: sleep 1000, secrets: [pw] }
          migrate: { command: 'true', deploy: { mode: replicated-job } }
          z: { command: sleep 1000 }
        secrets: { pw: { content: x } }
        configs: { site: { content: two, labels: { team: x } } }";
    let refused = deploy(second);
    // The job never started, so it does not appear among the changes that were rolled back.
    let expected = [
        "the new service shop_b",
        "the update of service shop_a",
        "the rotation of config shop_site from version 1 to 2",
        "the new labels of config shop_site",
        "the new secret shop_pw",
    ];
    let expected = expected.map(|change| format!("Rolled back: {change}\n")).concat();
    assert!(!refused.stdout.contains("shop_migrate"), "{refused:?}");
    assert!(refused.code == Some(1) && refused.stderr.ends_with(&expected), "{refused:?}");
    assert_eq!(snapshot(), before);
    coffer("service rm shop_Z");
    assert!(deploy(second).assert_ok().ends_with("Removing service shop_old\n"));
    daemon.stop();
}

#[test]
fn job_cannot_become_a_long_running_service() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let deploy = |mode: &str| {
        let text = format!("services: {{ a: {{ command: 'true', deploy: {{ mode: {mode} }} }} }}");
        node.coffer_with_input(&["stack", "deploy", "-c", "-", "shop"], text.as_bytes())
    };
    deploy("replicated-job").assert_ok();
    let refused = deploy("replicated");
    assert!(refused.stderr.contains("a job cannot become a long-running service"), "{refused:?}");
    daemon.stop();
}
