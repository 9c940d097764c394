//! Compares the permission table with the calls that are generated from the `.proto` files. Servers
//! are generated from the same descriptors, so the daemon can serve no other call.

use std::collections::BTreeSet;

use coffer_core::access::{CALLS, CallRule};
use coffer_proto::api::{CALL_PATHS, USER_SERVICES};

// Covers case 8 in docs/attacks.md.
#[test]
fn permission_table_lists_every_rpc() {
    let declared: BTreeSet<_> = CALL_PATHS.iter().copied().collect();
    let listed: BTreeSet<_> = CALLS.iter().map(|(_, _, path, _)| *path).collect();
    assert_eq!(declared, listed);
}

// Covers case 8 in docs/attacks.md.
#[test]
fn socket_serves_exactly_the_calls_for_users() {
    for (_, _, path, rule) in CALLS {
        let is_for_nodes = matches!(
            rule,
            CallRule::Managers | CallRule::Nodes | CallRule::Certified | CallRule::AnyPeer
        );
        let is_on_socket =
            USER_SERVICES.iter().any(|service| path.starts_with(&format!("/{service}/")));
        assert_eq!(is_on_socket, !is_for_nodes, "{path}");
    }
}
