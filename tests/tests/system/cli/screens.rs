//! Tests the CLI's output on an 80-column terminal, in a pipe, and as JSON.

use std::path::Path;

use coffer_core::limits::PAGE_DEFAULT;
use coffer_tests::cluster::{form, nodes};
use coffer_tests::node::clean_command;
use coffer_tests::{Node, Run, binaries, needs, wait_until};
use serde_json::Value;

use crate::access::people::with_api_port;

fn run_piped(node: &Node, args: &str) -> Run {
    node.coffer(&args.split(' ').collect::<Vec<_>>())
}

fn run_in_terminal(node: &Node, variables: &str, args: &str) -> String {
    type_in_terminal(node, variables, args, b"")
}

pub(crate) fn type_in_terminal(node: &Node, variables: &str, args: &str, input: &[u8]) -> String {
    let coffer = binaries::coffer();
    let socket = node.socket();
    let coffer = coffer.display();
    let socket = socket.display();
    let line = format!("stty cols 80 rows 24; {variables} '{coffer}' -H 'unix://{socket}' {args}");
    needs::programs(&["script"]);
    let mut script = clean_command(Path::new("script"));
    script.env("TERM", "xterm").env_remove("NO_COLOR").args(["-qec", &line, "/dev/null"]);
    Run::execute(&mut script, input).stdout
}

fn add_service(node: &Node) {
    node.create_secret("shop-production-db-password", b"value");
    let create_command =
        "service create -d --name web --secret shop-production-db-password -- sh -c";
    node.coffer(&create_command.split(' ').chain(["echo up; sleep 1000"]).collect::<Vec<_>>())
        .assert_ok();
    node.wait_for_logs("web", "up");
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn output_fits_the_terminal_and_respects_no_color() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    add_service(&node);
    let commands = "status,status --controllers,secret ls,node ls,service ls,service ps web,audit,\
                    cluster ca log,access roles,access ls";
    for args in commands.split(',') {
        let screen = run_in_terminal(&node, "NO_COLOR=1", args);
        assert!(screen.lines().count() > 1 && !screen.contains('\u{1b}'), "{args}:\n{screen}");
        assert!(screen.lines().all(|line| line.chars().count() <= 80), "{args}:\n{screen}");
        assert!(
            run_in_terminal(&node, "", args).contains("\u{1b}[1m"),
            "{args} has a bold heading"
        );
        assert!(!run_piped(&node, args).stdout.contains('\u{1b}'), "{args}");
    }
    assert!(run_in_terminal(&node, "NO_COLOR=", "node ls").contains("\u{1b}[32mReady"));
    assert!(run_in_terminal(&node, "", "secret rm nosuch").contains("\u{1b}[31msecret nosuch"));
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn long_names_do_not_turn_the_table_into_a_list() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret(&"n".repeat(64), b"value");
    let screen = run_in_terminal(&node, "NO_COLOR=1", "secret ls");
    let header: Vec<_> = screen.lines().next().unwrap().split_whitespace().collect();
    assert_eq!(header, ["NAME", "UPDATED"], "{screen}");
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn audit_mentions_its_default_limit_once_reached() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let has_notice = |args| run_in_terminal(&node, "", args).contains("Showing the last");
    assert!(!has_notice("audit --changes"));
    for number in 0..PAGE_DEFAULT {
        node.create_secret(&format!("s{number}"), b"value");
    }
    wait_until("the notice appears", || has_notice("audit --changes"));
    assert!(!has_notice("audit --changes --since 1h"));
}

#[test]
fn volume_that_matches_no_node_causes_a_warning() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("db", b"value");
    let run = run_piped(&node, "volume create shop --secret db --constraint node.labels.app==typo");
    assert!(run.stderr.contains("no node matches") && run.stdout == "shop\n", "{run:?}");
}

#[test]
fn errors_explain_which_token_or_key_is_expected() {
    let node = Node::for_test();
    let _daemon = node.start();
    for (args, hint) in [
        ("cluster join --token hvs.abc 127.0.0.1:1", "SWMTKN-1-"),
        ("backup verify /dev/null", "--identity"),
    ] {
        let run = run_piped(&node, args);
        assert!(run.code == Some(1) && run.stderr.contains(hint), "{run:?}");
    }
}

#[test]
fn read_only_commands_support_json_output() {
    let [node] = nodes().map(with_api_port);
    let _daemon = node.start_cluster();
    assert_eq!(run_piped(&node, "cluster update --autolock=true").code, Some(0));
    add_service(&node);
    let stack = node.scratch().file("stack.yml", b"services: {web: {image: nginx}}");
    let [key, backup] = ["key", "backup"].map(|name| node.scratch().path(name));
    let key = key.display();
    let backup = backup.display();
    let keygen = run_piped(&node, &format!("backup keygen {key}"));
    let mut words = keygen.stdout.split_whitespace().chain(keygen.stderr.split_whitespace());
    let recipient = words.find(|word| word.starts_with("age1")).unwrap();
    run_piped(&node, &format!("backup save -r {recipient} {backup}")).assert_ok();
    for (args, field) in [
        ("version", "/Server/Version"),
        ("access roles", "/Permissions/secret"),
        ("access export", "/Statements"),
        ("can-i read secret/db", "/Allowed"),
        ("audit checkpoint", "/Checkpoints/0"),
        ("service logs web", "/Line"),
        ("cluster join-token worker", "/Token"),
        ("cluster join-token create --role worker", "/Token"),
        ("cluster unlock-key", "/UnlockKey"),
        ("access invite alice", "/URL"),
        ("access token create ci", "/Token"),
        (&format!("backup save -r {recipient} {backup}.2"), "/Index"),
        ("cluster ca", "/Certificate"),
        ("cluster ca --status", "/Rotation"),
        ("cluster ca bundle", "/Bundle"),
        ("cluster ca crl", "/CRL"),
        ("cluster ca log --verify", "/Head"),
        (&format!("stack config -c {}", stack.display()), "/services/web/image"),
        (&format!("backup verify -i {key} {backup}"), "/ClusterID"),
    ] {
        let run = run_piped(&node, &format!("{args} --format json"));
        let parsed = serde_json::from_str::<Value>(run.stdout.lines().next().unwrap_or_default());
        assert!(parsed.is_ok_and(|json| json.pointer(field).is_some()), "{args}: {run:?}");
    }
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn healthy_root_rotation_prints_each_step_once() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    let output = run_piped(&nodes[1], "cluster ca --rotate").stdout;
    let steps: Vec<_> = output.lines().filter(|line| line.starts_with("step ")).collect();
    assert!(!steps.is_empty() && steps.is_sorted_by(|a, b| a < b), "{output}");
    assert_eq!(output.matches("rotated TLS certificates").count(), 1, "{output}");
    assert!(!output.contains("node rm"), "{output}");

    let screen = run_in_terminal(&nodes[0], "", "cluster ca --rotate");
    let (progress, _) = screen.split_once("rotated TLS certificates").unwrap();
    assert_eq!(progress.lines().filter(|line| line.contains("step ")).count(), 1, "{screen:?}");
}

#[test]
fn version_command_works_before_joining_a_cluster() {
    let node = Node::for_test();
    assert!(run_piped(&node, "version").assert_ok().contains("Server:\n Error: "));
    let _daemon = node.start();
    let expected = concat!("Server:\n Version:  ", env!("CARGO_PKG_VERSION"), "\n");
    assert!(run_piped(&node, "version").assert_ok().ends_with(expected));
}

#[test]
fn node_filter_must_name_an_existing_node() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    add_service(&node);
    let run = run_piped(&node, "service ps web --filter node=nosuch");
    assert!(run.code == Some(1) && run.stderr.contains("nosuch"), "{run:?}");
    assert!(run_piped(&node, "service ps web --filter node=self").assert_ok().contains("web.1"));
}

#[test]
fn only_the_swarm_alias_prints_dockers_words() {
    for (command, first_words) in
        [("cluster", "Cluster initialized"), ("swarm", "Swarm initialized")]
    {
        let node = Node::for_test();
        let _daemon = node.start();
        let output = run_piped(&node, &format!("{command} init")).assert_ok();
        assert!(output.starts_with(first_words), "{output}");
        assert!(output.contains(&format!("coffer {command} join --token")), "{output}");
        let output = run_piped(&node, &format!("{command} leave --force")).assert_ok();
        assert_eq!(output, format!("Node left the {command}.\n"));
    }
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn volume_tables_and_hints_fit_the_terminal() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("db-password", b"value");
    node.coffer(&["volume", "create", "shop-production", "--secret", "db-password"])
        .assert_success();
    for command in ["volume ls", "volume ps"] {
        let screen = run_in_terminal(node, "NO_COLOR=1", command);
        assert!(screen.contains("Docker cannot mount volumes"), "{screen}");
        assert!(screen.lines().all(|line| line.len() <= 80), "{screen}");
    }
}
