//! Tests cluster-wide audit queries.

use std::fs::{self, File};

use coffer_tests::cluster::{form, id, join, leader, nodes, token};
use coffer_tests::{Node, needs, wait_until};

fn coffer(node: &Node, line: &str) -> coffer_tests::Run {
    node.coffer(&line.split(' ').collect::<Vec<_>>())
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn audit_covers_removed_secrets_and_reports_unreachable_nodes() {
    needs::root();
    needs::fuse();
    let nodes = nodes::<3>();
    let _managers = form(&nodes[..2]);
    let worker = nodes[2].start();
    join(&nodes[2], &nodes[0], &token(&nodes[0], "worker")).assert_ok();
    let leader_index = leader(&[&nodes[0], &nodes[1]]);
    let leader = &nodes[leader_index];
    let follower = &nodes[1 - leader_index];
    ["db", "other"].iter().for_each(|name| drop(leader.create_secret(name, b"value")));
    let create_command =
        "service create -q -d --name web --secret db --constraint node.role==worker -- sh -c";
    let script = "cat /run/secrets/db; echo; sleep 1000";
    leader.coffer(&create_command.split(' ').chain([script]).collect::<Vec<_>>()).assert_ok();
    leader.wait_for_logs("web", "value");
    ["secret read db", "secret read other", "service rm web"]
        .iter()
        .for_each(|line| drop(coffer(leader, line).assert_ok()));
    wait_until("the secret is removed", || coffer(leader, "secret rm db").code == Some(0));
    let query =
        "audit reads DB --records --since 7d --format {{.Call}},{{.ServiceName}},{{.ObjectName}}";
    for node in [leader, follower] {
        wait_until("each read is listed once", || {
            let output = coffer(node, query).stdout;
            output.split_once('\n').is_some_and(|(first_line, rest)| {
                first_line.contains("CreateService")
                    && rest == "open,web,db\n/coffer.v1.Secrets/Read,,db\n"
            })
        });
    }
    assert_eq!(
        coffer(follower, "audit --log opens --who web --format {{.Source}}").assert_ok_trimmed(),
        id(&nodes[2])
    );
    assert_eq!(
        coffer(&nodes[2], "audit opens --format {{.Call}},{{.ObjectName}}").assert_ok_trimmed(),
        "open,"
    );
    worker.kill();
    let run = coffer(follower, query);
    assert!(
        run.code == Some(1) && run.stderr.contains("are missing") && run.stdout.contains("Read"),
        "{run:?}"
    );
    coffer(follower, "audit reads never").assert_refused(
        "no current or removed secret, config, service or node is named never: try its full ID",
    );
}

#[test]
fn audit_paging_and_following_show_each_change_once() {
    let nodes = nodes::<2>();
    let _daemons = form(&nodes);
    let create =
        |number: usize| drop(nodes[number % 2].create_secret(&format!("s{number}"), b"value"));
    (0..5).for_each(create);
    // A read ensures that both managers have applied all the changes.
    nodes.iter().for_each(|node| drop(coffer(node, "secret ls").assert_ok()));
    let cursor = nodes[0].scratch().path("cursor");
    let output = nodes[0].scratch().path("followed");
    let query = "audit --call Secrets/Create --format {{.ObjectName}}";
    assert_eq!(coffer(&nodes[0], &format!("{query} -n 2")).assert_ok(), "s3\ns4\n");
    let from_cursor = format!("{query} --since 1h --cursor-file {}", cursor.display());
    let pages =
        [0, 1].map(|index| coffer(&nodes[index], &format!("{from_cursor} -n 2")).assert_ok());
    assert_eq!(pages, ["s0\ns1\n", "s2\ns3\n"]);
    let follow = format!("{from_cursor} -f -n 4");
    let mut follower = nodes[0].coffer_command(&follow.split(' ').collect::<Vec<_>>());
    let mut follower = follower.stdout(File::create(&output).unwrap()).spawn().unwrap();
    wait_until("the command prints the first record", || {
        fs::read_to_string(&output).unwrap() == "s4\n"
    });
    (5..8).for_each(create);
    wait_until("the command exits at its record limit", || follower.try_wait().unwrap().is_some());
    assert!(follower.wait().unwrap().success());
    assert_eq!(fs::read_to_string(&output).unwrap(), "s4\ns5\ns6\ns7\n");
}
