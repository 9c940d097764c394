//! Tests the ways to request a certificate: `coffer run`, service updates and stack files.

use coffer_tests::engine::docker;
use coffer_tests::{Node, Run};

const LIST: &str = "cd /run/secrets; echo has */key.pem .; exec sleep infinity";

fn coffer(node: &Node, line: &str) -> Run {
    node.coffer(&line.split(' ').collect::<Vec<_>>())
}

fn create(node: &Node, cert: &str) {
    let create_args = ["service", "create", "-d", "--name", "web", "--cert", cert];
    node.coffer(&[&create_args[..], &["--", "sh", "-c", LIST]].concat()).assert_ok();
}

#[test]
fn run_has_its_certificate_from_the_start() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    for cert in ["tls", "tls,per=task,key=ed25519"] {
        let script =
            "cd /run/secrets/tls; cat key.pem cert.pem | cmp both.pem && stat -Lc '%n %a' *";
        let files = node.coffer(&["run", "--cert", cert, "--", "sh", "-c", script]).assert_ok();
        assert_eq!(files, "both.pem 400\nca.pem 444\ncert.pem 444\nkey.pem 400\n", "{cert}");
    }
    daemon.stop();
}

#[test]
fn update_and_rollback_change_a_services_certificates() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    create(&node, "a");
    node.wait_for_logs("web", "has a/key.pem .");
    coffer(&node, "service update -d --cert-rm a --cert-add b --cert-add c web").assert_ok();
    node.wait_for_logs("web", "has b/key.pem c/key.pem .");
    let refused = coffer(&node, "service update -d --cert-add b,dns=bank.example web");
    assert!(
        refused.code != Some(0) && refused.stderr.contains("bank.example"),
        "{}",
        refused.stderr
    );
    coffer(&node, "service rollback -d web").assert_ok();
    coffer_tests::wait_until("a new task has the first certificate", || {
        coffer(&node, "service logs web").stdout.matches("has a/key.pem .").count() == 2
    });
    daemon.stop();
}

#[test]
fn stack_certificate_survives_redeployment_and_is_renewed() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let file = r#"
services:
  web:
    command: sh -c 'ls /run/secrets/tls; until test -e /tmp/a,b; do sleep 0.1; done; echo reloaded; exec sleep infinity'
    x-coffer:
      certs: [{ target: tls, dns: "api.{{.Service.Name}}.coffer.internal", exec: "touch /tmp/a,b" }]
"#;
    let deploy =
        || node.coffer_with_input(&["stack", "deploy", "-d", "-c", "-", "shop"], file.as_bytes());
    deploy().assert_ok();
    node.wait_for_logs("shop_web", "key.pem");
    let listing = coffer(&node, "cert ls").assert_ok();
    assert!(listing.contains("api.shop_web.coffer.internal"), "{listing}");
    deploy().assert_ok();
    coffer(&node, "cert renew shop_web").assert_ok();
    node.wait_for_logs("shop_web", "reloaded");
    assert_eq!(coffer(&node, "service ps -q shop_web").assert_ok().lines().count(), 1);
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn docker_client_updates_keep_certificates() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    create(&node, "tls,per=task,signal=HUP");
    for line in ["service scale -d web=2", "service update -d --env-add A=1 web"] {
        let mut docker = docker();
        docker.env("DOCKER_CONFIG", node.scratch().path("client"));
        docker.env("DOCKER_HOST", format!("unix://{}", node.socket().display()));
        Run::execute(docker.args(line.split(' ')), b"").assert_ok();
        let output = coffer(&node, "service inspect --pretty web").assert_ok();
        assert!(output.contains("Certificate   tls,per=task,signal=SIGHUP\n"), "{line}: {output}");
    }
    daemon.stop();
}
