//! Tests how tasks appear in Consul's catalog and health endpoints.

use coffer_tests::consul_api::{self, Client};
use coffer_tests::{Node, cluster, wait_for, wait_until};
use serde_json::json;

use crate::access::people::{as_root, words};

#[test]
#[ignore = "slow: run .ci/run"]
fn tasks_are_listed_until_they_have_drained() {
    let [manager, worker] = cluster::nodes();
    let daemon = manager.start_cluster();
    let _worker = worker.start();
    let node_id = cluster::add_worker(&worker, &manager);
    let admin = consul_api::enable(&manager);
    let create_command = "service create -d --constraint node.role==worker --name";
    let labels = "--label consul.port=8080 --label consul.drain=20s --label blue";
    as_root(&manager, &format!("{create_command} web {labels} -- sleep 600"));
    as_root(&manager, &format!("{create_command} unlisted -- sleep 600"));
    for label in ["consul.port", "consul.drain"] {
        let run =
            manager.coffer(&words(&format!("{create_command} bad --label {label}=x -- true")));
        assert!(run.stderr.contains(&format!("invalid label {label}")), "{run:?}");
    }
    let entry = wait_for("the task passes", || {
        admin.get("health/service/web?passing&tag=blue").expect(200).get(0).cloned()
    });
    let service = &entry["Service"];
    let tags = ["blue", "consul.drain=20s", "consul.port=8080"];
    let (ip, _) = worker.address().unwrap().split_once(':').unwrap();
    assert_eq!((&service["Address"], &service["Port"]), (&json!(ip), &json!(8080)));
    assert_eq!(admin.get("catalog/services").expect(200), json!({"web": tags}));
    assert_eq!(admin.get("catalog/service/web?tag=green").expect(200), json!([]));
    assert_eq!(admin.get("catalog/nodes").expect(200).as_array().unwrap().len(), 2);
    let node_entry = admin.get(&format!("catalog/node/{node_id}")).expect(200);
    assert_eq!(&node_entry["Services"][service["ID"].as_str().unwrap()], service);
    assert_eq!(admin.get(&format!("health/node/{node_id}")).expect(200), entry["Checks"]);
    let checks = admin.get("health/state/any");
    assert_eq!(checks.json[0]["ModifyIndex"], checks.index());
    check_permissions(&manager, &node_id);

    let before = admin.get("health/service/web");
    daemon.stop();
    let _daemon = manager.start();
    let after = wait_for("the manager serves again", || {
        admin.try_send("GET", "health/service/web", b"").filter(|reply| reply.json == before.json)
    });
    assert!(after.index() >= before.index());
    check_drain(&manager, &admin);
}

fn check_permissions(manager: &Node, node_id: &str) {
    let team = consul_api::client_with_role(manager, "shop", "viewer", "shop-*");
    assert_eq!(team.get("catalog/services").expect(200), json!({}));
    team.get("health/service/web").assert_failed(403, "Permission denied");
    for path in ["health/state/any", &format!("catalog/node/{node_id}")] {
        assert!(!team.get(path).expect(200).to_string().contains("\"web\""), "{path}");
    }
    let before = team.get("catalog/services").index();
    as_root(manager, "access grant shop auditor web");
    let index = team.get("health/service/WEB").index();
    assert!(index > before, "a new permission changes the lists");
    let mut watcher = team.connect().unwrap();
    watcher.start("GET", &format!("health/service/web?index={index}"), b"");
    as_root(manager, "access revoke shop auditor web");
    watcher.finish().unwrap().assert_failed(403, "Permission denied");
}

fn check_drain(manager: &Node, admin: &Client) {
    let index = admin.get("health/checks/web").index();
    let mut watcher = admin.connect().unwrap();
    watcher.start("GET", &format!("health/checks/web?index={index}"), b"");
    as_root(manager, "service scale -d web=0");
    assert_eq!(watcher.finish().unwrap().expect(200)[0]["Status"], "critical");
    assert_eq!(admin.get("health/service/web?passing").expect(200), json!([]));
    // A task that has exited is not listed, so this one is still running.
    assert_eq!(admin.get("health/state/critical").expect(200)[0]["ServiceName"], "web");
    as_root(manager, "service update -d --label-add consul.drain=0s web");
    wait_until("the task is gone", || admin.get("catalog/services").expect(200) == json!({}));
}
