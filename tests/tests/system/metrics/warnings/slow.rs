//! Tests a link that is too slow to replicate one manager's log, but fast enough for everything
//! else.

use std::thread;

use coffer_tests::cluster::{leader, nodes};
use coffer_tests::messages::{CreateSecretsRequest, NewValue, SecretSpec};
use coffer_tests::node::unique_address;
use coffer_tests::proxy::Proxies;
use coffer_tests::{Node, Wire, needs};
use prost::Message;

use super::{WatchedNode, join_all, wait_for_warning, wait_until_cleared};

/// The bandwidth of the slow link. At this rate, catching up takes over a minute, and the lag stays
/// above the warning threshold for most of that time.
const KIB_PER_SEC: u64 = 250;
const VALUE_BYTES: usize = 8 << 10;
const VALUES: usize = 3_000;

#[test]
#[ignore = "needs root: run .ci/run"]
fn lagging_manager_is_reported_by_all_managers() {
    needs::root();
    // The proxies identify each manager by inspecting its file descriptors.
    let nodes = nodes::<3>();
    let nodes = nodes.map(|node| node.behind_proxy(&unique_address()));
    let route = |node: &Node| {
        let unwrap_address =
            |address: Option<&str>| address.expect("the node has an address").to_owned();
        (unwrap_address(node.advertised()), unwrap_address(node.address()))
    };
    let proxies = Proxies::start(&nodes.each_ref().map(route));
    let managers = nodes.each_ref().map(|node| WatchedNode::start(node, &[]));
    let register_pid = |index: usize| {
        let pid = managers[index].daemon.borrow().as_ref().map(coffer_tests::Daemon::pid);
        proxies.set_pid(index, pid);
    };
    (0..managers.len()).for_each(register_pid);
    join_all(&nodes);

    let leader_index = leader(&nodes.each_ref());
    let slow = (leader_index + 1) % 3;
    managers[slow].kill();
    write_many(&nodes[leader_index]);
    proxies.change(|rules| {
        rules.iter_mut().for_each(|outgoing| outgoing[slow].kib_per_sec = KIB_PER_SEC);
    });
    managers[slow].restart(&[]);
    register_pid(slow);
    let watched = managers.each_ref();
    wait_for_warning("manager {name} is {lag} entries behind", &watched);
    wait_for_warning("this manager cannot serve reads", &[&managers[slow]]);
    proxies.heal();
    wait_until_cleared("manager {name} is {lag} entries behind", &watched);
}

/// Creates many secrets from several threads.
fn write_many(node: &Node) {
    let wire = Wire::of(node);
    let create = |number: usize| {
        let spec = Some(SecretSpec { name: format!("s{number}") });
        let value = NewValue { spec, value: vec![b'v'; VALUE_BYTES], version_limit: 0 };
        let request = CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
        wire.call("/coffer.v1.Secrets/Create", request.encode_to_vec())
            .expect("the secret is created");
    };
    thread::scope(|scope| {
        for first in 0..8 {
            scope.spawn(move || (first..VALUES).step_by(8).for_each(create));
        }
    });
}
