//! Tests the screens of services and volumes.

use coffer_tests::Node;
use coffer_tests::console::Console;

use super::rollout::wait_for_texts;
use crate::access::people::{as_root, words};

#[test]
fn surplus_tasks_show_as_stopping() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    let create_args = words("service create -d --name web --stop-grace-period 10m -- sh -c");
    node.coffer(&[&create_args[..], &["trap '' TERM; echo up; exec sleep 999"]].concat())
        .assert_ok();
    node.wait_for_logs("web", "up");
    wait_for_texts(&console, "services", &["web Running"]);
    as_root(&node, "service scale -d web=0");
    wait_for_texts(&console, "services", &["web Stopping tasks"]);
}

#[test]
fn services_and_volumes_show_tasks_errors_and_grants() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    wait_for_texts(&console, "services", &["No services", "coffer service create"]);
    assert_eq!(console.get("service?name=web").status, 404);
    node.create_secret("pw", b"value");
    as_root(
        &node,
        "service create -d --name web --secret pw -e A=tell-tale -- env B=tell-tale sleep 999",
    );
    as_root(&node, "service create -d --name crash --restart-condition none -- false");
    node.coffer(&words("volume create --secret pw shop")).assert_success();

    let rows = ["web Running 1 of 1 running pw", "crash Not running"];
    assert!(!wait_for_texts(&console, "services", &rows).contains("name=shop"));
    assert!(!wait_for_texts(&console, "services?after=crash", &["web"]).contains("name=crash"));
    assert!(
        !wait_for_texts(&console, "volumes", &["shop Ready 1 of 1 ready pw"]).contains("name=web")
    );
    wait_for_texts(&console, "service?name=crash", &["Failed", "exit"]);
    wait_for_texts(
        &console,
        "volume?name=shop",
        &["Containers and units", "coffer volume ps shop"],
    );
    wait_for_texts(&console, "secret?name=pw", &["1 of 1 task has version 1"]);
    let page = wait_for_texts(&console, "service?name=web", &["pw v1", "@current"]);

    let mut stream = console.stream("live-service?name=web");
    stream.wait_for("pw v1");
    node.coffer_with_input(&words("secret rotate pw -"), b"next").assert_success();
    stream.wait_for("pw v2");
    assert!(!page.contains("tell-tale") && !stream.received.contains("tell-tale"));
}
