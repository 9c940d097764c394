//! Checks that the permission table lists every RPC and nothing else.

use std::collections::BTreeSet;

use coffer_core::access::CALLS;

use crate::tree::read;

/// Returns the paths of all RPCs in a .proto file.
fn paths(text: &str) -> BTreeSet<String> {
    let word_after = |line: &str, prefix: &str| {
        let rest = line.trim_start().strip_prefix(prefix)?;
        Some(rest.split([' ', '(', ';']).next()?.to_owned())
    };
    let package = text
        .lines()
        .find_map(|line| word_after(line, "package "))
        .expect("the file declares a package");
    let mut service = String::new();
    let mut paths = BTreeSet::new();
    for line in text.lines() {
        if let Some(name) = word_after(line, "service ") {
            service = name;
        } else if let Some(call) = word_after(line, "rpc ") {
            paths.insert(format!("/{package}.{service}/{call}"));
        }
    }
    paths
}

const PROTO_FILES: [&str; 21] = [
    "proto/proto/coffer/v1/access.proto",
    "proto/proto/coffer/v1/acme.proto",
    "proto/proto/coffer/v1/attach.proto",
    "proto/proto/coffer/v1/kv.proto",
    "proto/proto/coffer/v1/consul_kv.proto",
    "proto/proto/coffer/v1/audit.proto",
    "proto/proto/coffer/v1/catalog.proto",
    "proto/proto/coffer/v1/control.proto",
    "proto/proto/coffer/v1/monitor.proto",
    "proto/proto/coffer/v1/peers.proto",
    "proto/proto/coffer/v1/policy.proto",
    "proto/proto/coffer/v1/public.proto",
    "proto/proto/coffer/v1/consul.proto",
    "proto/proto/coffer/v1/registration.proto",
    "proto/proto/coffer/v1/rollout.proto",
    "proto/proto/coffer/v1/volume.proto",
    "proto/proto/coffer/v1/webhook.proto",
    "proto/proto/coffer/v1/workload.proto",
    "proto/proto/docker/swarmkit/v1/ca.proto",
    "proto/proto/docker/swarmkit/v1/dispatcher.proto",
    "proto/proto/docker/swarmkit/v1/logbroker.proto",
];

// Covers case 8 in docs/attacks.md.
#[test]
fn permission_table_lists_every_rpc() {
    let declared: BTreeSet<_> = PROTO_FILES.iter().flat_map(|file| paths(&read(file))).collect();
    assert!(declared.len() > 40, "too few RPCs were found");
    let listed: BTreeSet<String> = CALLS.iter().map(|(_, _, path, _)| (*path).to_owned()).collect();
    assert_eq!(declared, listed);
}

/// Every service on the socket or the node port must be defined in one of the files above.
// Covers case 8 in docs/attacks.md.
#[test]
fn every_served_service_has_a_listed_proto_file() {
    let protos = PROTO_FILES.map(read).concat().to_lowercase();
    let between = |text: &str, before: &str, after: &str| -> BTreeSet<String> {
        let parts = text.split(before).skip(1);
        parts
            .filter_map(|part| Some(part.split(after).next()?.replace('_', "").to_lowercase()))
            .collect()
    };
    let socket_services =
        between(&read("vault/daemon/src/api/dispatch.rs"), "answer!(", "_server::");
    let port_services =
        between(&read("vault/daemon/src/api/node_port.rs"), ".add_service(service!(", "Server,");
    let served: BTreeSet<_> = socket_services.union(&port_services).cloned().collect();
    assert_eq!(served.len(), protos.matches("\nservice ").count(), "{served:?}");
    for service in served {
        assert!(protos.contains(&format!("\nservice {service} {{")), "{service}");
    }
}
