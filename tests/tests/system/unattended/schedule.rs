//! Rotation schedules and their jobs.

use coffer_tests::vault_api::{self, Client};
use coffer_tests::{Node, Run, cluster, needs, wait_until};
use serde_json::{Value, json};

use crate::access::people::{Person, as_root, assert_refused, serving_nodes, words};
use crate::backup::{IDENTITY, RECIPIENT};
use crate::leaks::search::{Marker, files_with};

const ROUND: &str = "secret rotate db --generate --wait --timeout 90s";
const HANG: &str = "echo hanging; exec sleep 1000";

fn run(node: &Node, line: &str) -> Run {
    node.coffer(&words(line))
}

fn rotation(node: &Node, field: &str) -> String {
    run(node, &format!("secret inspect db --format {{{{.Rotation.{field}}}}}")).stdout.trim().into()
}

#[track_caller]
fn wait_for_field(node: &Node, field: &str, text: &str) {
    wait_until(&format!("{field} has {text:?}"), || rotation(node, field).contains(text));
}

#[track_caller]
fn wait_for_audit(node: &Node, text: &str) {
    wait_until(text, || as_root(node, "audit --call rotation --object db").contains(text));
}

/// Creates the scheduled secret `db`, and a job that runs the script from `set_script`.
fn schedule_with_job(node: &Node, flags: &str) {
    node.create_secret("script", b"true");
    let create_command = "secret create db --generate --rotate-every 30d --rotate-job db-job";
    as_root(node, &format!("{create_command} {flags}"));
    let job = "service create --name db-job --mode replicated-job --restart-condition none \
        --secret script --secret source=db@standby,target=standby -- sh /run/secrets/script";
    run(node, job).assert_success();
}

fn set_script(node: &Node, script: &str) {
    node.coffer_with_input(&words("secret rotate script -"), script.as_bytes()).assert_ok();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn rounds_alternate_users_through_a_follower_without_leaks() {
    let nodes = cluster::nodes::<2>();
    let daemons = cluster::form(&nodes);
    let node = &nodes[1 - cluster::leader(&nodes.each_ref())];
    schedule_with_job(node, "--rotate-users a,b --rotate-length 40");
    let listing = as_root(node, "secret ls");
    assert!(["NEXT ROTATION", "never", "in 4 weeks"].iter().all(|text| listing.contains(text)));
    assert!(!as_root(node, "secret ls script").contains("ROTATION"));
    let manual_rotation =
        node.coffer_with_input(&words("secret rotate db --field host -"), b"db.internal");
    assert!(
        manual_rotation.code == Some(0) && manual_rotation.stderr.contains("has not set or tested"),
        "{manual_rotation:?}"
    );

    let mut passwords = Vec::new();
    for (version, user) in [(3, "b"), (4, "a")] {
        let round = run(node, ROUND);
        assert_eq!(
            round.stdout,
            format!(
                "db version {version}\ndb: v{version} is current, and no running program has it\n"
            ),
            "{round:?}"
        );
        round.assert_success();
        let value: Value = serde_json::from_str(&as_root(node, "secret read db")).unwrap();
        let password = value["password"].as_str().unwrap();
        assert_eq!(value, json!({"username": user, "password": password, "host": "db.internal"}));
        assert_eq!(password.len(), 40);
        passwords.push(Marker::from_bytes(password.as_bytes()));
    }
    assert_ne!(passwords[0].text(), passwords[1].text());
    assert_eq!(as_root(node, "secret versions -q db"), "4\n3");
    assert_eq!(as_root(node, "secret rollback db"), "db: v4 -> v3");
    assert!(as_root(node, "secret ls db --format {{.LastRotation}}").ends_with(" ago"));
    assert!(as_root(node, "secret inspect --pretty db").contains(" Last rotation:    2"));
    wait_for_audit(node, "rotation completed: v4 is current");
    assert!(as_root(node, "audit --format {{.Call}}").lines().any(|call| call == "rotation"));

    let commands = ["audit --format json", "events --since 0 --no-follow", "secret inspect db"];
    let output = commands.map(|line| as_root(node, line)).concat();
    for (node, daemon) in nodes.iter().zip(&daemons) {
        let text = daemon.log() + &output;
        assert!(!passwords.iter().any(|password| password.is_in(text.as_bytes())));
        let (leaks, searched) = files_with(&passwords, &node.state_dir());
        assert!(leaks.is_empty() && searched > 0, "{leaks:?}");
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn invalid_schedules_and_bypasses_change_nothing() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    for (flags, error) in [
        ("--rotate-job j", "pass --rotate-every"),
        ("--rotate-every 0", "between 1 second"),
        ("--rotate-every 1d --rotate-users a,b", "requires --rotate-job"),
        ("--rotate-every 1d --rotate-job j --rotate-users a,a", "two different names"),
        ("--rotate-every 1d --rotate-length 7", "between 8 and 1024"),
        ("--rotate-every 1d --field key", "--field password"),
    ] {
        assert_refused(run(&node, &format!("secret create db --generate {flags}")), error);
    }
    as_root(&node, "secret create db --generate 40 --field password --rotate-every 1d");
    node.create_secret("other", b"value");
    for flags in ["50", "other", "--field password", "--activate=false", "--canary 1", "--label a"]
    {
        assert_refused(
            run(&node, &format!("secret rotate --generate {flags} db")),
            "starts a round",
        );
    }
    for (line, error) in [
        ("secret update other --rotate-canary 1", "pass --rotate-every"),
        ("secret update db --rotate-timeout 2d", "24 hours"),
        ("secret rotate db --cancel", "no rotation in progress"),
        ("config update db --rotate-off", "only secrets"),
        ("config rotate db --cancel", "only secrets"),
    ] {
        assert_refused(run(&node, line), error);
    }
    as_root(&node, "secret update db --rotate-canary 2 --label-add a=b");
    assert_eq!(
        ["Every", "Length", "Canary"].map(|field| rotation(&node, field)),
        ["1d", "40", "2"]
    );
    as_root(&node, "secret update db --rotate-off");
    assert_eq!(
        as_root(&node, "secret rotate other db --generate"),
        "other version 2\ndb version 2"
    );
}

#[test]
#[ignore = "slow: run .ci/run"]
fn failing_hanging_and_flooding_jobs_only_cause_warnings() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    schedule_with_job(&node, "");
    let current = as_root(&node, "secret read db");
    let flood = "head -c 4000000 /dev/zero; exit 4";
    for (script, timeout, reason) in [
        (HANG, "1s", "did not finish within 1s"),
        (flood, "10m", "status 4"),
        ("exit 3", "10m", "status 3"),
    ] {
        if rotation(&node, "Step") != "idle" {
            as_root(&node, "secret rotate db --cancel");
        }
        set_script(&node, script);
        as_root(&node, &format!("secret update db --rotate-timeout {timeout}"));
        assert_refused(run(&node, ROUND), reason);
        assert!(as_root(&node, "status").contains(reason));
        wait_for_audit(&node, reason);
        assert_eq!(as_root(&node, "secret read db"), current);
    }
    assert!(as_root(&node, "secret ls").contains("testing (needs attention)"));

    let pending = as_root(&node, "secret read db@pending");
    daemon.kill();
    let _daemon = node.start();
    cluster::wait_for_write(&node);
    set_script(&node, "true");
    wait_for_field(&node, "Rounds", "1");
    assert_eq!(as_root(&node, "secret read db"), pending);
    assert!(!as_root(&node, "status").contains("needs attention"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn round_refuses_writes_until_it_is_canceled() {
    let [node] = vault_api::nodes();
    let _daemon = node.start_cluster();
    schedule_with_job(&node, "");
    let vault = Client::admin(&node);
    let write = || vault.post("coffer/data/db", &json!({"data": {"value": "typed"}}));
    set_script(&node, HANG);
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| run(&node, ROUND));
        node.wait_for_logs("db-job", "hanging");
        assert_refused(
            run(&node, "secret rotate db --generate --wait --timeout 0"),
            "round continues",
        );
        write().assert_refused(400, "rotation in progress");
        for line in ["secret rotate db -", "secret activate db"] {
            assert_refused(node.coffer_with_input(&words(line), b"typed"), "rotation in progress");
        }
        as_root(&node, "secret rotate db --cancel");
        assert_refused(waiter.join().unwrap(), "the round was canceled");
    });
    assert_eq!(as_root(&node, "secret versions -q db"), "1");
    write().expect(200);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn failed_canary_halts_the_schedule_for_an_operator() {
    needs::root();
    needs::fuse();
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    node.create_secret("db", b"first");
    let create_args =
        words("service create -d --name web --update-monitor 5m --secret db -- sh -c");
    let script = "echo up; while grep -qx first /run/secrets/db; do sleep 0.1; done; exit 3";
    node.coffer(&[&create_args[..], &[script]].concat()).assert_ok();
    node.wait_for_logs("web", "up");
    as_root(&node, "secret update db --rotate-every 1d --rotate-canary 1");
    assert_refused(run(&node, ROUND), "the canary of version 2 failed");
    assert_eq!(rotation(&node, "Step"), "halted");
    assert_eq!(as_root(&node, "secret read db"), "first");
    as_root(&node, "secret activate db@pending");
    wait_for_field(&node, "Rounds", "1");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn schedule_needs_its_authors_permissions_and_hides_names() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    schedule_with_job(&node, "");
    let pat = Person::new("pat").invited(&node, "--role admin --names db");
    set_script(&node, "exit 3");
    assert_refused(run(&node, ROUND), "db-job");
    for line in ["status", "secret inspect db"] {
        let output = pat.coffer(line).stdout;
        assert!(output.contains("may not read") && !output.contains("db-job"), "{output}");
    }
    for line in ["secret update db --rotate-every 1d", "secret rotate db --generate"] {
        assert_refused(pat.coffer(line), "may not");
    }
    as_root(&node, "secret rotate db --cancel");
    set_script(&node, "true");

    as_root(&node, "access grant pat admin db-job");
    assert_refused(pat.coffer("secret update db --rotate-every 59m"), "once an hour");
    pat.coffer("secret update db --rotate-every 1d").assert_ok();
    assert_eq!(rotation(&node, "Author"), "pat");
    as_root(&node, "access revoke pat admin db");
    as_root(&node, "secret rotate db --generate");
    wait_for_field(&node, "Trouble", "no longer has the permissions");
    assert_eq!(as_root(&node, "secret versions -q db"), "1");
    assert!(!pat.coffer("status").assert_ok().contains("needs attention"));
    as_root(&node, "secret update db --rotate-every 1d");
    wait_for_field(&node, "Rounds", "1");
}

#[test]
#[ignore = "slow: run .ci/run"]
fn restored_schedule_is_paused_until_it_is_resumed() {
    let old = Node::for_test();
    let new = Node::for_test();
    let daemon = old.start_cluster();
    let _other = new.start();
    let rounds = |node| rotation(node, "Rounds").parse::<u64>().unwrap();
    as_root(&old, "secret create db --generate --rotate-every 1s");
    wait_until("a round runs by itself", || rounds(&old) > 0);
    let backup = old.scratch().path("backup");
    let key = old.scratch().file("key", IDENTITY.as_bytes());
    as_root(&old, &format!("backup save -r {RECIPIENT} {}", backup.display()));
    daemon.stop();
    as_root(&new, &format!("backup restore -i {} {}", key.display(), backup.display()));
    wait_for_field(&new, "Trouble", "paused");
    assert!(as_root(&new, "secret ls").contains("paused"));
    let before = rounds(&new);
    as_root(&new, "secret update db --rotate-every 1s");
    wait_until("the schedule resumes", || rounds(&new) > before);
}

#[test]
#[ignore = "slow: run .ci/run"]
fn restored_job_waits_until_its_schedule_is_resumed() {
    let old = Node::for_test();
    let new = Node::for_test();
    let _old = old.start_cluster();
    let _new = new.start();
    schedule_with_job(&old, "");
    set_script(&old, HANG);
    run(&old, "secret rotate db --generate").assert_success();
    old.wait_for_logs("db-job", "hanging");
    let old_tasks = as_root(&old, "service ps -q db-job");
    let backup = old.scratch().path("backup");
    let key = old.scratch().file("key", IDENTITY.as_bytes());
    as_root(&old, &format!("backup save -r {RECIPIENT} {}", backup.display()));
    let has_new_task =
        || as_root(&new, "service ps -q db-job").lines().any(|task| !old_tasks.contains(task));

    run(&new, &format!("backup restore -i {} {}", key.display(), backup.display()))
        .assert_success();
    wait_for_field(&new, "Trouble", "paused");
    // Once a later service runs, the scheduler has had its chance to start the job.
    new.create_service("witness", &[], "echo started; exec sleep 1000");
    new.wait_for_logs("witness", "started");
    assert!(!has_new_task(), "the job ran while its schedule was paused");

    set_script(&new, "true");
    run(&new, "secret update db --rotate-every 30d").assert_success();
    wait_for_field(&new, "Rounds", "1");
    assert!(has_new_task(), "the round ended without its job");
}
