//! Planted-bug checks that need several managers.

use std::time::Duration;

use coffer_tests::cluster::{form, leader};
use coffer_tests::messages::{
    InspectSecretRequest, InspectSecretResponse, NewVersion, RotateSecretsRequest,
};
use coffer_tests::proxy::Proxies;
use coffer_tests::{Daemon, Node, Wire, wait_until};
use prost::Message;

use super::{NodeFactory, Verdict, assert_check_finds};

/// How long a partitioned manager may take to reject a read.
const CALL_TIMEOUT: Duration = Duration::from_secs(4);

fn config(node: &Node, timeout: Duration) -> Option<InspectSecretResponse> {
    let request = InspectSecretRequest { reference: "c".to_owned() };
    let path = "/coffer.v1.Configs/Inspect";
    let response = Wire::lazy(node).call_within(timeout, path, request.encode_to_vec())?.ok()?;
    InspectSecretResponse::decode(&response[..]).ok()
}

fn version(node: &Node, timeout: Duration) -> Option<u32> {
    Some(config(node, timeout)?.value?.current)
}

/// Returns three managers, each behind its own proxy.
fn proxied_nodes(planted: &NodeFactory) -> [Node; 3] {
    planted.nodes::<3>().map(|node| node.behind_proxy(&coffer_tests::node::unique_address()))
}

fn rotate(node: &Node) {
    let version = NewVersion { reference: "c".to_owned(), value: b"two".to_vec(), expected: 0 };
    let request = RotateSecretsRequest {
        versions: vec![version],
        keep_pending: false,
        label: String::new(),
        request_id: vec![9; 16],
    };
    wait_until("the other managers accept a write", || {
        let path = "/coffer.v1.Configs/Rotate";
        let response = Wire::lazy(node).call_within(CALL_TIMEOUT, path, request.encode_to_vec());
        response.is_some_and(|response| response.is_ok())
    });
}

/// Fully partitions first the leader and then a follower, while the other managers accept a write.
#[test]
#[ignore = "needs root: run .ci/run"]
fn partitioned_manager_serves_no_stale_reads() {
    let check = "partitioned_manager_serves_no_stale_reads";
    let bugs = ["stale-read-by-old-leader", "stale-read-by-follower"];
    assert_check_finds(check, &bugs, |planted| {
        for is_leader in [true, false] {
            check_partitioned_manager(planted, is_leader)?;
        }
        Ok(())
    });
}

fn check_partitioned_manager(planted: &NodeFactory, is_leader: bool) -> Verdict {
    let nodes = proxied_nodes(planted);
    let routes = nodes.each_ref().map(|node| {
        let unwrap_address =
            |address: Option<&str>| address.expect("the node has an address").to_owned();
        (unwrap_address(node.advertised()), unwrap_address(node.address()))
    });
    let proxies = Proxies::start(&routes);

    let mut daemons = Vec::new();
    for (index, node) in nodes.iter().enumerate() {
        let spawned = Daemon::spawn(node, node.cofferd());
        proxies.set_pid(index, Some(spawned.pid()));
        daemons.push(spawned.wait_until_ready());
        if index == 0 {
            node.coffer(&["cluster", "init"]).assert_ok();
            continue;
        }
        let token = coffer_tests::cluster::token(&nodes[0], "manager");
        let proxy_addr = nodes[0].advertised().expect("the node has an address");
        node.coffer(&["cluster", "join", "--token", &token, proxy_addr]).assert_ok();
    }

    nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"one").assert_ok();
    for node in &nodes {
        wait_until("every manager has the config", || version(node, CALL_TIMEOUT) == Some(1));
        wait_until("all managers are voters", || coffer_tests::cluster::voters(node) == 3);
    }

    let leader_index = leader(&nodes.each_ref());
    let (isolated, connected) = if is_leader {
        (leader_index, (leader_index + 1) % 3)
    } else {
        ((leader_index + 1) % 3, leader_index)
    };

    proxies.change(|rules| {
        for other in (0..3).filter(|other| *other != isolated) {
            rules[isolated][other].is_held = true;
            rules[other][isolated].is_held = true;
        }
    });
    rotate(&nodes[connected]);
    let read_version = version(&nodes[isolated], CALL_TIMEOUT);
    proxies.heal();

    match read_version {
        Some(1) => Err(format!(
            "stale read from the partitioned {}",
            if is_leader { "leader" } else { "follower" }
        )),
        _ => Ok(()),
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn all_managers_have_identical_state() {
    assert_check_finds(
        "all_managers_have_identical_state",
        &["apply-differs-by-node"],
        |planted| {
            let nodes = planted.nodes::<3>();
            let _daemons = form(&nodes);
            nodes[0].coffer_with_input(&["config", "create", "c", "-"], b"one").assert_ok();
            let outputs = nodes.each_ref().map(|node| {
                let mut output = String::new();
                wait_until("the manager serves the config", || {
                    let run = node.coffer(&["config", "inspect", "c"]);
                    output = run.stdout;
                    run.code == Some(0)
                });
                output
            });
            if outputs.iter().all(|output| *output == outputs[0]) {
                Ok(())
            } else {
                Err(format!("{outputs:?}"))
            }
        },
    );
}
