//! Fixtures for Vault's API: managers that serve it, tokens, a client, and a real OpenBao.

use crate::{Node, cluster};

mod client;
mod openbao;

pub use client::{Client, Connection, Reply};
pub use openbao::OpenBao;

/// Creates `COUNT` nodes with the API port on.
pub fn nodes<const COUNT: usize>() -> [Node; COUNT] {
    cluster::nodes().map(with_api_port)
}

/// Returns the address of a node's API port.
pub fn api_addr(node: &Node) -> String {
    let (host, _) = node.address().and_then(|address| address.rsplit_once(':')).unwrap();
    format!("{host}:2376")
}

/// Returns the node with `--api-addr` set.
pub fn with_api_port(node: Node) -> Node {
    let addr = api_addr(&node);
    node.with_environment(vec![("COFFERD_API_ADDR".to_owned(), addr)])
}

/// Grants `role` over `names` to an identity, which is created if needed, and returns a new token.
#[track_caller]
pub fn create_token_with_role(node: &Node, identity: &str, role: &str, names: &str) -> String {
    let create_args =
        ["access", "token", "create", "-qy", identity, "--role", role, "--names", names];
    let run = node.coffer(&create_args);
    assert_eq!(run.code, Some(0), "{run:?}");
    run.stdout.trim().to_owned()
}
