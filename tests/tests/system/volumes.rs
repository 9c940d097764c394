//! Tests volumes, which deliver secrets to containers and units that Coffer does not run. The tests
//! in this file check that changes to volumes are validated, and that no file vanishes by accident.

mod accidents;
mod certificates;
pub(crate) mod compose;
pub(crate) mod compose_apps;
pub(crate) mod credentials;
mod folders;
mod holders;
mod isolation;
pub(crate) mod notifications;
mod podman;
mod random;
pub(crate) mod restore;
mod systemd;
pub(crate) mod variables;

use coffer_tests::engine::Engine;
use coffer_tests::warnings::Warning;
use coffer_tests::{Node, Run, cluster, needs, wait_until};

use self::compose::node_for_engine;
use self::credentials::{read_credential, request_credential};
use self::notifications::docker;
use crate::access::people::{Person, serving_nodes, words};

/// A template that cannot be rendered while the secret `pw` is "bad".
pub(crate) const FRAGILE: &str =
    r#"{{if eq (secret "pw") "bad"}}{{secret "gone"}}{{end}}pw={{secret "pw"}}"#;

fn try_run(node: &Node, line: &str, input: &str) -> Run {
    node.coffer_with_input(&words(line), input.as_bytes())
}

#[track_caller]
fn write(node: &Node, line: &str, input: &str) -> String {
    let run = try_run(node, line, input);
    assert_eq!(run.code, Some(0), "{line}: {run:?}");
    run.stdout
}

#[track_caller]
fn run(node: &Node, line: &str) -> String {
    write(node, line, "")
}

#[track_caller]
fn assert_refused(run: &Run, reason: &str) {
    assert!(run.code == Some(1) && run.stderr.contains(reason), "expected {reason:?}: {run:?}");
}

/// Returns the warning that contains a text, which must have a row in the table of warnings.
pub(crate) fn warning(node: &Node, text: &str) -> Option<String> {
    Warning::find(text);
    let status = node.coffer(&["status"]).stdout;
    status.lines().find(|line| line.contains(text)).map(str::to_owned)
}

fn load(node: &Node, file: &str) -> Option<String> {
    read_credential(request_credential(node, "shop.service", file))
}

/// Creates the secret `pw`, the template `app`, and the volume `shop` with both.
fn create_shop(node: &Node, placement: &str) {
    node.create_secret("pw", b"one");
    write(node, "config create --template-driver golang app -", FRAGILE);
    run(node, format!("volume create shop --secret pw --config app {placement}").trim());
}

/// Starts a container that has its volume's name. It logs each new content of `pw`, and each failure.
fn start_reader(engine: &Engine, volume: &str, flags: &str) {
    let script = r#"trap exit TERM; echo started; while :; do
        now=$(cat /run/secrets/pw) || now=failed
        [ "$now" = "$last" ] || echo "$now"
        last=$now; sleep 0.05
    done"#;
    let line = format!(
        "run -d {flags} --network=none --name {volume} --mount volume-driver=coffer,src={volume},dst=/run/secrets box:1 sh -c"
    );
    docker(engine, &[words(&line), vec![script]].concat()).assert_ok();
    wait_until("the container has read its file", || reads(engine, volume).contains(' '));
}

fn reads(engine: &Engine, container: &str) -> String {
    docker(engine, &["logs", container]).stdout.trim().replace('\n', " ")
}

#[test]
fn changes_that_cannot_be_rendered_are_refused() {
    let node = &Node::for_test();
    let _daemon = node.start_cluster();
    create_shop(node, "");
    let before = run(node, "volume inspect -f {{.Version.Index}} shop");
    let typo = "first line\n{{secret \"typo\"}}";
    write(node, "config create --template-driver golang new -", typo);
    let reason = "line 2: no granted secret has this target: \"typo\"";
    for (line, input, expected) in [
        (
            "volume update shop --config-add new",
            "",
            format!("shop cannot render config new: {reason}"),
        ),
        ("volume create web --config new", "", format!("web cannot render config new: {reason}")),
        ("config rotate app -", typo, format!("shop cannot render config app: {reason}")),
        ("config rotate --canary 1 app -", typo, reason.to_owned()),
        ("config rotate app -", r#"{{secret (secret "pw")}}"#, "this target. Nothing".to_owned()),
        ("volume update shop --secret-rm pw", "", "target: \"pw\"".to_owned()),
        ("volume update shop --secret-rm typo", "", "volume shop has no secret typo".to_owned()),
        ("volume update shop --secret-add source=pw,target=app", "", "app twice".to_owned()),
        ("secret rotate pw -", "bad", "With --force".to_owned()),
        ("secret rm pw", "", "is in use by volume shop".to_owned()),
        ("service rm shop", "", "shop is a volume, not a service".to_owned()),
    ] {
        assert_refused(&try_run(node, line, input), &expected);
    }
    write(node, "config rotate --activate=false app -", typo);
    assert_refused(&try_run(node, "config activate app", ""), reason);
    assert_eq!(run(node, "volume inspect -f {{.Version.Index}} shop"), before);
    assert_eq!(run(node, "secret read pw"), "one");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn team_cannot_block_a_rotation_or_guess_unnoticed() {
    let [node] = &serving_nodes();
    let _daemon = node.start_cluster();
    let ann = Person::new("ann").invited(node, "");
    run(node, "access grant ann deployer shop-* --yes");
    assert_refused(&ann.coffer("volume create bank --ca"), "may not write volume/bank");
    ann.coffer("can-i write volume/shop-web").assert_success();
    assert!(!run(node, "audit --changes").contains("Authority"));

    node.create_secret("shop-pw", b"one");
    let slow = r#"{{if ne (secret "shop-pw") "one"}}{{range 99999999}}{{$x := 1}}{{end}}{{end}}"#;
    write(node, "config create --template-driver golang shop-app -", slow);
    let create = |name| {
        ann.coffer(&format!("volume create -d {name} --secret shop-pw --config shop-app --constraint node.role==worker"))
    };
    create("shop-first").assert_success();
    write(node, "secret rotate --force shop-pw -", "two");
    write(node, "config rotate --force shop-app -", r#"{{secret "typo"}}"#);
    assert_refused(&create("shop-guess"), "cannot render");
    wait_until("the guess is audited", || {
        run(node, "audit --object shop-pw")
            .lines()
            .any(|line| line.contains("CreateVolume") && line.contains("Invalid"))
    });
}

#[test]
fn volumes_have_their_own_commands_and_records() {
    let node = &Node::for_test();
    let daemon = node.start_cluster();
    let processes = daemon.process_tree();
    create_shop(node, "--cert a --cert b");
    assert_eq!(daemon.process_tree(), processes);
    let list =
        || run(node, "volume ls --format {{.Name}}:{{.Secrets}}:{{.Certificates}}:{{.State}}");
    assert_eq!(list(), "shop:pw:a, b:ready\n");
    assert!(node.coffer(&["status"]).stdout.contains("1 config, 1 volume, 1 node"));
    node.create_secret("a-secret-with-a-long-name", b"two");
    let swap = "--secret-rm pw --secret-add source=a-secret-with-a-long-name,target=pw";
    run(node, &format!("volume update shop {swap} --cert-rm a --cert-add c"));
    assert_eq!(list(), "shop:a-secret-with-a-long-name:b, c:ready\n");
    wait_until("both certificates are reported", || {
        run(node, "cert ps --format {{.Target}}:{{.Status}} shop") == "b:delivered\nc:delivered\n"
    });
    run(node, "volume update shop --secret-add a-secret-with-a-long-name");
    assert!(run(node, "volume ls").lines().all(|line| line.len() <= 80));
    assert!(
        run(node, "volume inspect --pretty shop").contains("  app: config app, version current")
    );
    assert_eq!(run(node, "service ls -q") + &run(node, "node ps -q"), "");
    run(node, "service create -d --name web --replicas 0 -- true");
    assert_refused(&try_run(node, "volume rm web", ""), "web is a service, not a volume");
    // The second removal happens even if no one reads the first one's output.
    run(node, "volume create other --secret pw");
    let (_, closed) = std::io::pipe().unwrap();
    assert!(
        node.coffer_command(&words("volume rm other shop"))
            .stdout(closed)
            .status()
            .unwrap()
            .success()
    );
    assert_eq!(list(), "");
    wait_until("the removal is audited", || {
        let records = run(node, "audit --object shop");
        assert!(!records.to_lowercase().contains("service"), "{records}");
        records.contains("RemoveVolume")
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn broken_volume_keeps_its_files_across_a_restart() {
    const FAILED: &str = "these volumes cannot be updated";
    let node = &credentials::node();
    let daemon = node.start_cluster();
    node.create_secret("extra", b"extra");
    create_shop(node, "--secret extra --cert tls,per=task");
    let key = load(node, "tls.key.pem").unwrap();
    write(node, "secret rotate --force pw -", "bad");
    wait_until("the failure is reported", || warning(node, FAILED).is_some());
    daemon.stop();
    let _daemon = node.start();
    let files = ["pw", "app", "tls.key.pem"].map(|file| load(node, file).unwrap());
    assert!(files == ["one", "pw=one", &key], "the files changed");
    assert!(run(node, "volume inspect --pretty shop").contains("config app: line 1"));

    // A grant can still be removed, and a certificate renewed.
    let update = try_run(node, "volume update shop --secret-rm extra", "");
    assert_refused(&update, "volume shop is not up to date on every node. The change was saved");
    assert_eq!(load(node, "extra"), None);
    run(node, "cert renew shop");
    assert!(load(node, "tls.key.pem").unwrap() != key, "the key was not renewed");
    run(node, "secret rollback pw");
    wait_until("the warning ends", || warning(node, FAILED).is_none());
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn volume_is_only_on_the_chosen_nodes() {
    needs::root();
    let [manager, worker] = &cluster::nodes();
    let _daemons = [manager.start_cluster(), worker.start()];
    create_shop(manager, "");
    let id = cluster::add_worker(worker, manager);
    assert_eq!(load(worker, "pw"), None);
    assert_refused(&try_run(manager, "volume create web --secret pw", ""), "--all-nodes");
    run(manager, &format!("node update --availability drain {id}"));
    run(manager, &format!("volume update shop --node {id}"));
    assert_eq!([load(manager, "pw"), load(worker, "pw")], [None, Some("one".to_owned())]);
    run(manager, "volume update shop --secret-rm pw --config-rm app");
    assert_eq!(load(worker, "pw"), None);
    run(manager, "volume update shop --secret-add pw");
    assert!(load(worker, "pw").is_some());
    run(manager, &format!("node rm --force {id}"));
    wait_until("the removed node has no files", || load(worker, "pw").is_none());
    assert!(warning(manager, "these volumes are placed on no node").is_some());
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn roots_file_follows_a_root_rotation() {
    let node = &credentials::node();
    let _daemon = node.start_cluster();
    run(node, "volume create shop --ca");
    let first = load(node, "ca.pem").unwrap();
    assert_eq!(first.matches("BEGIN CERTIFICATE").count(), 1);
    assert_eq!(run(node, "cert ls -q"), "");
    run(node, "cert ca rotate --compromised --yes");
    wait_until("the root is replaced", || !load(node, "ca.pem").unwrap().contains(&first));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn displaced_volume_stays_until_unused_or_evicted() {
    const RETAINED: &str = "nodes outside their placement still hold these volumes";
    let engine = &Engine::for_test();
    let node = &node_for_engine(engine);
    let _daemon = node.start_cluster();
    run(node, "node update --label-add app=shop self");
    create_shop(node, "--constraint node.labels.app==shop");
    run(node, "volume create web --secret pw --constraint node.labels.app==shop");
    for volume in ["shop", "web"] {
        start_reader(engine, volume, "--restart=no");
    }
    wait_until("both are reported", || run(node, "volume ps").lines().count() == 3);
    for line in [
        "node update --label-rm app self",
        "volume update shop --constraint node.role==worker",
        "cluster leave --force",
    ] {
        assert_refused(&try_run(node, line, ""), "container shop");
    }
    assert_refused(&try_run(node, "volume evict shop self", ""), "is still placed");
    run(node, "volume update shop --config-rm app");
    assert_eq!(
        docker(engine, &words("exec shop busybox find /run/secrets -name app")).assert_ok(),
        ""
    );

    run(node, "node update --force --label-rm app self");
    write(node, "secret rotate pw -", "two");
    wait_until("both are retained", || {
        warning(node, RETAINED).is_some_and(|text| text.contains(", "))
    });
    docker(engine, &["restart", "shop"]).assert_ok();
    wait_until("the container has its old file", || {
        reads(engine, "shop") == "started one started one"
    });
    docker(engine, &["rm", "-f", "web"]).assert_ok();
    run(node, "volume evict shop self");
    wait_until("the file is gone", || reads(engine, "shop").ends_with("failed"));
    wait_until("neither is retained", || warning(node, RETAINED).is_none());
    run(node, "node update --label-add app=shop self");
    wait_until("the file is back", || reads(engine, "shop").ends_with("failed two"));
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn driver_survives_a_rejoin_and_is_missed_when_off() {
    const OFF: &str = "the volume driver is off";
    let engine = &Engine::for_test();
    let [manager] = &cluster::nodes();
    let worker = &node_for_engine(engine).with_address();
    let start = || {
        let mut command = worker.cofferd();
        command.env_remove("COFFERD_VOLUMES");
        coffer_tests::Daemon::start(worker, command)
    };
    let _manager_daemon = manager.start_cluster();
    let daemon = start();
    let join = restore::join_command(&run(manager, "cluster join-token worker"));
    run(worker, &format!("{join} --volumes"));
    run(worker, "cluster leave");
    run(worker, &join);
    daemon.stop();
    let daemon = start();
    create_shop(manager, "--all-nodes");
    start_reader(engine, "shop", "--restart=no");
    wait_until("the join command has --volumes", || {
        run(manager, "cluster join-token worker").contains("--volumes")
    });
    assert!(run(manager, "cluster join-token create --role worker").contains("--volumes"));

    daemon.stop();
    std::fs::remove_file(worker.state_dir().join("serve-volumes")).unwrap();
    let _daemon = start();
    for node in [manager, worker] {
        wait_until("the driver is missed", || warning(node, OFF).is_some());
        assert!(node.coffer(&["doctor", "--format", "json"]).stdout.contains(OFF));
    }
    write(manager, "secret rotate pw -", "two");
    wait_until("the container is still served", || reads(engine, "shop") == "started one two");
}
