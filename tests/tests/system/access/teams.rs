//! Checks that a caller with permissions on one prefix cannot monopolize a manager or a node.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::vault_api::{Client, create_token_with_role};
use coffer_tests::{Node, cluster, needs, wait_until};
use serde_json::{Value, json};

use super::revocation::program;
use crate::access::people::{
    Background, Person, api_addr, as_root, assert_refused, serving_nodes, words,
};
use crate::attacks::listeners::proc_status_kib;

pub(super) const MIB: usize = 1 << 20;

pub(super) fn developer(name: &'static str, node: &Node, prefix: &str) -> Person {
    Person::new(name).invited(node, &format!("--role developer --names {prefix}-*"))
}

/// Returns a node that serves the remote API, with one extra setting.
fn node_with(variable: &str, value: usize) -> Node {
    let [node] = serving_nodes();
    let settings = [("COFFERD_API_ADDR", api_addr(&node)), (variable, value.to_string())];
    node.with_environment(settings.map(|(name, value)| (name.to_owned(), value)).into())
}

fn errors(node: &Node, service: &str) -> String {
    node.coffer(&["service", "ps", "--no-trunc", "--format", "{{.Error}}", service]).stdout
}

/// Creates services whose specs are about a megabyte each.
fn create_large_services(person: &Person, count: usize) {
    for number in 0..count {
        let line = format!("service create -d --name shop-{number} --restart-condition none");
        let mut command = person.coffer_command(&line);
        for variable in 0..9 {
            command.args(["-e", &format!("V{variable}={}", "x".repeat(100_000))]);
        }
        coffer_tests::Run::execute(command.args(["--", "true"]), b"").assert_success();
    }
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn expensive_templates_are_refused_and_other_services_start() {
    let nodes = serving_nodes::<3>();
    let _daemons = cluster::form(&nodes);
    let node = &nodes[0];
    let mallory = developer("mallory", node, "shop");
    let alice = developer("alice", node, "bank");
    let name = "n".repeat(200_000);
    let bomb = format!("{{{{${name} := 1}}}}{{{{range 999999}}}}{{{{$_ := ${name}}}}}{{{{end}}}}");
    mallory
        .coffer_with_input("config create --template-driver golang shop-bomb -", bomb.as_bytes())
        .assert_success();
    mallory
        .coffer("service create -d --name shop-bomb --replicas 30 --config shop-bomb -- true")
        .assert_success();
    alice
        .coffer("service create -d --name bank-web -e NAME={{.Service.Name}} -- printenv NAME")
        .assert_success();
    node.wait_for_logs("bank-web", "bank-web");
    wait_until("the template is refused", || errors(node, "shop-bomb").contains("MiB of work"));
    as_root(node, "service rm shop-bomb bank-web");
}

#[test]
fn a_daemon_can_start_without_its_tasks() {
    let node = node_with("COFFERD_NO_TASKS", 1);
    let daemon = node.start_cluster();
    as_root(&node, "service create -d --name web -- sleep 1000");
    wait_until("the task reports why it did not start", || {
        errors(&node, "web").contains("started with --no-tasks")
    });
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn task_data_limit_leaves_room_for_other_teams() {
    let node = node_with("COFFERD_TASKS_MEMORY", 256 * MIB);
    let daemon = node.start_cluster();
    let mallory = developer("mallory", &node, "shop");
    mallory.coffer_with_input("config create shop-big -", &vec![b'x'; 1_000_000]).assert_success();
    let grants = (0..300).map(|number| format!("--config source=shop-big,target=f{number}"));
    let grants = grants.collect::<Vec<_>>().join(" ");
    let create_command =
        format!("service create -d --name shop-big --isolation memory {grants} -- sleep 1000");
    mallory.coffer(&create_command).assert_success();
    wait_until("the task is rejected", || errors(&node, "shop-big").contains("--task-data-memory"));
    node.create_secret("pw", b"works");
    node.create_service("bank-web", &["pw"], "cat /run/secrets/pw; echo; sleep 1000");
    node.wait_for_logs("bank-web", "works");
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn each_prefix_is_limited_to_a_quarter_of_capacity() {
    let node = node_with("COFFERD_MEMORY_BUDGET", 8 * MIB);
    let daemon = node.start_cluster();
    let mallory = developer("mallory", &node, "shop");
    let alice = developer("alice", &node, "bank");
    let create = |person: &Person, name: &str| {
        person.coffer_with_input(&format!("config create {name} -"), &vec![b'x'; 900_000])
    };
    create(&mallory, "shop-1").assert_success();
    create(&mallory, "shop-2").assert_success();
    assert_refused(create(&mallory, "shop-3"), "raise --prefix-share");
    create(&alice, "bank-1").assert_success();
    let flags = "--replicas 10000 --constraint node.hostname==none -- true";
    mallory.coffer(&format!("service create -d --name shop-a {flags}")).assert_success();
    assert_refused(
        mallory.coffer(&format!("service create -d --name shop-b {flags}")),
        "the limit for the prefix is 12500",
    );
    daemon.stop();
}

#[test]
#[ignore = "needs Docker: run .ci/run"]
fn docker_listings_of_large_services_use_bounded_memory() {
    let node = node_with("COFFERD_NO_TASKS", 1);
    let _ = coffer_tests::engine::docker();
    let daemon = node.start_cluster();
    let mallory = developer("mallory", &node, "shop");
    create_large_services(&mallory, 12);
    let before = proc_status_kib(&daemon, "VmHWM");
    thread::scope(|scope| {
        for _ in 0..16 {
            // Ignore the results, because some calls may be rejected after waiting behind the
            // others.
            scope.spawn(|| mallory.docker("service ps -q shop-11", b""));
        }
    });
    let growth_mib = (proc_status_kib(&daemon, "VmHWM") - before) >> 10;
    assert!(growth_mib < 128, "{growth_mib} MiB");
    // The last service's template does not fit in the listing's cache, so it is fetched again.
    let mut socket = UnixStream::connect(node.socket()).unwrap();
    socket.write_all(b"GET /tasks HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    let tasks: Vec<Value> =
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    let env_count = |task: &Value| task["Spec"]["ContainerSpec"]["Env"].as_array().map(Vec::len);
    assert!(tasks.len() >= 12 && tasks.iter().all(|task| env_count(task) == Some(9)));
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn removed_task_loses_secrets_despite_long_grace_period() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let marker = node.scratch().name().to_owned();
    let script = "trap '' TERM; echo ready; while cat /run/secrets/pw >/dev/null && test -s /run/secrets/pw; do sleep 0.2; done";
    for (name, isolation) in [("removed", "shared"), ("updated", "memory")] {
        node.create_secret(name, b"value");
        let create_command = format!(
            "service create -d --name {name} --isolation {isolation} --secret source={name},target=pw --stop-grace-period 168h -- sh -c"
        );
        node.coffer(
            &[&words(&create_command)[..], &[&format!("{script} # {name}-{marker}")]].concat(),
        )
        .assert_ok();
        node.wait_for_logs(name, "ready");
    }
    let tasks = ["removed", "updated"].map(|name| {
        coffer_tests::processes::find_oldest_by_argument(&format!("{name}-{marker}")).unwrap()
    });
    as_root(&node, "service rm removed");
    as_root(&node, "service update -d --secret-rm updated updated");
    as_root(&node, "secret rm updated");
    wait_until("both tasks lose access and exit", || !tasks.iter().any(|task| task.is_alive()));
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn manager_without_quorum_closes_remote_streams() {
    let nodes = serving_nodes::<2>();
    let mut daemons = cluster::form(&nodes);
    let alice = developer("alice", &nodes[0], "bank");
    nodes[0].create_service("bank-web", &[], "while sleep 0.2; do echo line; done");
    let mut follow = alice.coffer_command("service logs -f bank-web");
    let mut follow =
        Background(follow.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap());
    let mut stdout = follow.0.stdout.take().unwrap();
    stdout.read_exact(&mut [0]).unwrap();
    daemons.pop().unwrap().kill();
    let cut_at = Instant::now();
    wait_until("the stream ends", || follow.0.try_wait().unwrap().is_some());
    assert!(cut_at.elapsed() < Duration::from_secs(30), "{:?}", cut_at.elapsed());
}

#[test]
fn secret_requested_repeatedly_in_one_call_is_audited_once() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    node.create_secret("pw", b"value");
    let variables: Vec<_> = (0..50).map(|number| format!("--secret V{number}=pw")).collect();
    as_root(&node, &format!("exec {} -- echo done", variables.join(" ")));
    let records = || node.coffer(&["audit", "--call", "Secrets/Read"]).stdout;
    wait_until("the read is recorded", || records().contains("pw@1"));
    assert_eq!(records().matches("pw@1").count(), 1);
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn stuck_tasks_are_reported_and_root_can_kill_them() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let mallory = developer("mallory", &node, "shop");
    let [scaled, removed, killed] = ["shop-scaled", "shop-removed", "shop-killed"].map(|name| {
        let mark = format!("{name}-{}", node.scratch().name());
        let line = format!("service create -d --name {name} --stop-grace-period 168h -- sh -c");
        let script = format!("trap '' TERM; echo ready; while :; do sleep 1; done # {mark}");
        let id = coffer_tests::Run::execute(mallory.coffer_command(&line).arg(script), b"")
            .assert_ok_trimmed();
        node.wait_for_logs(name, "ready");
        (id, coffer_tests::processes::find_oldest_by_argument(&mark).unwrap())
    });
    assert_refused(
        node.coffer(&words("service kill shop-scaled")),
        "no task of shop-scaled is stopping",
    );
    as_root(&node, "service rm --kill shop-killed");
    as_root(&node, "service scale -d shop-scaled=0");
    as_root(&node, "service rm shop-removed");
    wait_until("the task removed with --kill exits", || !killed.1.is_alive());
    assert_refused(mallory.coffer("service kill shop-scaled"), "only root and admins");
    wait_until("status lists both tasks", || {
        let status = node.coffer(&["status"]).stdout;
        let warning =
            status.lines().find(|line| line.contains("still running after being told to stop"));
        warning.is_some_and(|line| line.contains("shop-scaled") && line.contains(&removed.0))
    });
    as_root(&node, "node update --availability drain self");
    let doctor = node.coffer(&["doctor", "--production"]);
    assert!(doctor.stdout.contains("may still be on a manager"), "{doctor:?}");
    for (reference, task) in [("shop-scaled", scaled.1), (&removed.0, removed.1)] {
        assert!(task.is_alive());
        let output = as_root(&node, &format!("service kill {reference}"));
        assert_eq!(output, format!("{reference}: tasks killed: 1"));
        wait_until("the task exits", || !task.is_alive());
    }
    daemon.stop();
}

#[test]
fn open_old_revisions_count_against_the_node_budget() {
    let node = node_with("COFFERD_TASK_DATA_MEMORY", 64 * MIB);
    let daemon = node.start_cluster();
    let value = |number: u8| vec![number; 1_000_000];
    node.coffer_with_input(&words("config create big -"), &value(1)).assert_success();
    let create_command = "service create -d --name hoard --isolation memory --config big \
        --config source=big,target=b --config source=big,target=c -- sh -c";
    let script = "cd /run/configs; while :; do now=$(readlink ..data); if [ $now != \"$seen\" ]; \
        then seen=$now; exec 3<big 4<b 5<c; sleep 1000 & echo holds $now.; fi; sleep 0.05; done";
    node.coffer(&[&words(create_command)[..], &[script]].concat()).assert_ok();
    // The team may use 32 MiB, and each revision takes 3 MB.
    let is_refused = || daemon.log().contains("--task-data-memory");
    let rotations = (1..20).take_while(|number| {
        let has_revision =
            || node.coffer(&words("service logs hoard")).stdout.contains(&format!("..{number}."));
        wait_until("the task holds the revision, or did not get it", || {
            has_revision() || is_refused()
        });
        node.coffer_with_input(&words("config rotate big -"), &value(number + 1)).assert_success();
        !is_refused()
    });
    assert!((4..12).contains(&rotations.count()), "{}", daemon.log());
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn audit_flood_does_not_evict_other_callers_records() {
    let node = node_with("COFFERD_AUDIT_MAX_BYTES", 16 * MIB);
    let daemon = node.start_cluster();
    let mallory = developer("mallory", &node, "shop");
    let alice = developer("alice", &node, "bank");
    alice.coffer_with_input("secret create bank-pw -", b"value").assert_success();
    alice.coffer("secret rm bank-pw").assert_success();
    let records = || node.coffer(&words("audit --changes --since 1h --who alice"));
    let flood = format!("service scale -d {}", "shop-web=0 ".repeat(100));
    // The audit record of a service update lists every granted secret, so each record here is 25
    // kB.
    mallory.coffer_with_input("secret create shop-pw -", b"value").assert_success();
    let grants: Vec<_> =
        (0..999).map(|number| format!("--secret source=shop-pw,target=f{number}")).collect();
    let create_command =
        format!("service create -d --name shop-web --replicas 0 {} -- true", grants.join(" "));
    mallory.coffer(&create_command).assert_success();
    // Use up the share of rescued records first, and then try to push out a later record.
    mallory.coffer(&flood).assert_success();
    mallory.coffer("secret cp -y shop-pw shop-copy").assert_success();
    let refusal = (0..10).map(|_| mallory.coffer(&flood)).find(|run| run.code != Some(0));
    assert_refused(refusal.expect("the flood is slowed down"), "filling the audit log");
    assert!(as_root(&node, "status --format json").contains("filling the audit log: mallory"));
    alice.coffer("secret create --generate bank-key").assert_success();
    as_root(&node, "access grant mallory admin shop-*");
    mallory.coffer("access revoke mallory developer shop-*").assert_success();
    for _ in 0..3 {
        as_root(&node, &flood);
    }
    wait_until("the log is full", || {
        as_root(&node, &flood);
        records().stderr.contains("older records were dropped")
    });
    let records = records().stdout;
    assert_eq!(records.matches("bank-pw").count(), 2, "{records}");
    assert!(node.coffer(&words("audit --changes --object shop-copy")).stdout.contains("mallory"));
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn teams_with_a_common_prefix_get_separate_memory_limits() {
    let [manager, worker] = serving_nodes();
    let setting = ("COFFERD_TASK_DATA_MEMORY".to_owned(), (32 * MIB).to_string());
    let worker = worker.with_environment(vec![setting]);
    let _daemons = (manager.start_cluster(), worker.start());
    cluster::add_worker(&worker, &manager);
    for (name, team) in [("mallory", "prod-shop"), ("alice", "prod-bank")] {
        // Each task uses more than half of a team's memory limit. Without FUSE, each file needs
        // more memory, so use fewer files.
        let files = if needs::has_fuse() { 3 } else { 2 };
        let person = developer(name, &manager, team);
        let grants: Vec<_> = (0..files)
            .map(|number| {
                let create_command = format!("config create {team}-{number} -");
                person.coffer_with_input(&create_command, &vec![b'x'; 900_000]).assert_success();
                format!("--config {team}-{number}")
            })
            .collect();
        let line = format!(
            "service create -d --name {team}-web --constraint node.role==worker {} -- sh -c",
            grants.join(" ")
        );
        coffer_tests::Run::execute(person.coffer_command(&line).arg("echo runs; sleep 1000"), b"")
            .assert_success();
        manager.wait_for_logs(&format!("{team}-web"), "runs");
    }
}

#[test]
#[ignore = "slow: run .ci/run"]
fn objects_with_many_labels_can_still_be_listed() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let labels: Vec<_> = (0..10_000).map(|number| format!("-l{number:x}=")).collect();
    let variables: Vec<_> = (0..30).map(|number| format!("S{number}=value\n")).collect();
    for part in variables.chunks(3) {
        let import_command = format!("import env {} -", labels.join(" "));
        node.coffer_with_input(&words(&import_command), part.concat().as_bytes()).assert_success();
    }
    assert_eq!(as_root(&node, "secret ls -q").lines().count(), 30);
    daemon.stop();
}

#[test]
fn a_mount_with_a_huge_path_is_refused() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let mount = format!("type=tmpfs,target=/{}", "x".repeat(20_000));
    let run = node.coffer(&words(&format!("service create -d --mount {mount} busybox")));
    assert!(
        run.code != Some(0) && run.stderr.contains("mount paths and names are too long"),
        "{run:?}"
    );
    daemon.stop();
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn canary_result_is_audited_under_its_initiator() {
    let [node] = serving_nodes();
    let daemon = node.start_cluster();
    let alice = developer("alice", &node, "bank");
    alice.coffer_with_input("secret create bank-pw -", b"old").assert_success();
    let canary = alice.coffer_with_input("secret rotate --canary 1 bank-pw -", b"new");
    assert!(canary.code == Some(1) && canary.stderr.contains("tested nothing"), "{canary:?}");
    wait_until("the canary's result appears in Alice's records", || {
        node.coffer(&words("audit --changes --who alice")).stdout.contains("canary v2 untested")
    });
    daemon.stop();
}

#[test]
fn scheduled_rounds_stay_within_the_teams_memory() {
    let node = node_with("COFFERD_MEMORY_BUDGET", 8 * MIB);
    let _daemon = node.start_cluster();
    let mallory = program(&node, "mallory", "developer", "shop-*");
    let value = json!({"data": {"password": "a", "padding": "x".repeat(450_000)}});
    for name in ["shop-1", "shop-2", "shop-3"] {
        Client::socket(&node).post(&format!("coffer/data/{name}"), &value).expect(200);
        mallory.coffer(&format!("secret update --rotate-every 1h {name}")).assert_success();
    }
    let rotate = |name: &str| mallory.coffer(&format!("secret rotate --generate --wait {name}"));
    rotate("shop-1").assert_success();
    assert_refused(rotate("shop-2"), "raise --prefix-share");
    // A later round replaces an older version, so it needs no memory.
    rotate("shop-1").assert_success();
    assert!(as_root(&node, "access rm mallory").contains("--rotate-off shop-3"));
}

#[test]
#[ignore = "slow: run .ci/run"]
fn root_frees_the_certificate_records_of_a_team() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    as_root(&node, "cert profile create web --dns .example --per-hour 100000");
    let mallory = Client::socket(&node).with_token(&create_token_with_role(
        &node,
        "mallory",
        "certifier",
        "*",
    ));
    let suffix = vec!["a".repeat(58); 4].join(".");
    let names: Vec<_> = (0..99).map(|number| format!("{number}.{suffix}.example")).collect();
    let request = json!({"common_name": "a.example", "alt_names": names.join(",")});
    let issue = || mallory.post("pki/issue/web", &request);
    let is_reported =
        || node.coffer(&["status"]).stdout.contains("certificate records of user mallory");
    let refusal = std::iter::repeat_with(issue).find(|reply| reply.status != 200).unwrap();
    refusal.assert_refused(429, "too many unexpired certificates");
    assert!(is_reported());
    let revoke = || node.coffer(&["cert", "revoke", "--requester", "user mallory"]);
    revoke().assert_success();
    assert!(!is_reported());

    let serial = issue().data()["serial_number"].as_str().unwrap().to_owned();
    node.coffer(&words("cert ca rotate --compromised -y")).assert_success();
    wait_until("the untrusted record is released", || {
        as_root(&node, &format!("cert inspect {serial}")).matches(".example").count() == 3
    });
    assert_refused(revoke(), "no certificates left");
}
