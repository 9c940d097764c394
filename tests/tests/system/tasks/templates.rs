//! Tests templated values, which are rendered for each task.

use coffer_tests::Node;
use serde_json::Value;

#[test]
fn templated_config_is_rendered_per_task_and_follows_rotations() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"one");
    let template =
        br#"url=db://{{env "WHO"}}:{{secret "password"}}@{{.Node.Hostname}}/{{.Task.Slot}}"#;
    let create_args = ["config", "create", "--template-driver", "golang", "app", "-"];
    node.coffer_with_input(&create_args, template).assert_ok();
    let inspected: Value =
        serde_json::from_str(&node.coffer(&["config", "inspect", "app"]).assert_ok()).unwrap();
    assert_eq!(inspected[0]["Spec"]["Templating"]["Name"], "golang");

    let script = "uname -n; while :; do now=$(cat /run/configs/app); \
         [ \"$now\" = \"$old\" ] || echo \"$now\"; old=$now; sleep 0.05; done";
    let mut service_args = vec!["service", "create", "-d", "--name", "web", "--replicas", "2"];
    service_args.extend(["--secret", "source=pw,target=password", "--config", "app"]);
    service_args.extend([
        "--env",
        "WHO={{.Service.Name}}",
        "--hostname",
        "{{.Service.Name}}-{{.Task.Slot}}",
    ]);
    service_args.extend(["--", "sh", "-c", script]);
    node.coffer(&service_args).assert_ok();
    let host = rustix::system::uname();
    let host = host.nodename().to_str().unwrap();
    for slot in ["1", "2"] {
        // As in Swarm, `env` returns a variable's value without expanding it.
        let line = format!("url=db://{{{{.Service.Name}}}}:one@{host}/{slot}");
        node.wait_for_logs("web", &line);
        node.wait_for_logs("web", &format!("web-{slot}\n"));
    }
    node.coffer_with_input(&["secret", "rotate", "pw", "-"], b"two").assert_ok();
    node.wait_for_logs("web", &format!(":two@{host}/1"));

    let message = "line 1 of a template: there is no such function";
    let rotation = node.coffer_with_input(&["config", "rotate", "app", "-"], b"{{hunter2}}");
    rotation.assert_refused(message);
    let create_args = ["secret", "create", "--template-driver", "golang", "other", "-"];
    node.coffer_with_input(&create_args, b"{{hunter2}}").assert_refused(message);
    let create_args = ["secret", "create", "--template-driver", "bogus", "other", "-"];
    let refused = node.coffer_with_input(&create_args, b"x");
    refused.assert_refused("unknown template driver: only golang is supported");

    // A rendering error reveals its location, but none of the template's contents.
    let create_args = ["secret", "create", "--template-driver", "golang", "lost", "-"];
    node.coffer_with_input(&create_args, b"hunter2\n{{secret \"hunter3\"}}").assert_ok();
    node.coffer(&["service", "create", "-d", "--name", "no", "--secret", "lost", "--", "true"])
        .assert_ok();
    coffer_tests::wait_until("the task reports why it cannot start", || {
        let output = node.coffer(&["service", "ps", "--no-trunc", "no"]).assert_ok();
        assert!(!output.contains("hunter"), "{output}");
        output.contains("secret lost: line 2 of a template: no granted secret has this target")
    });
    daemon.stop();
    node.assert_nothing_runs();
}
