//! Fixtures for Consul's API. The HTTP client is the one for Vault's API.

use crate::Node;
use crate::scratch::random_name;
pub use crate::vault_api::{Client, Connection, Reply, create_token_with_role};

/// Makes every manager serve Consul's API over plain HTTP, and returns an admin's client.
#[track_caller]
pub fn enable(node: &Node) -> Client {
    let run = node.coffer(&["cluster", "update", "--consul-addr", "http://8500"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    client_with_role(node, &format!("admin-{}", random_name()), "admin", "*")
}

/// Returns the address at which a manager serves Consul's API.
pub fn addr(node: &Node) -> String {
    let (host, _) = node.address().and_then(|address| address.rsplit_once(':')).unwrap();
    format!("{host}:8500")
}

/// Returns a client without a token.
pub fn client(node: &Node) -> Client {
    Client::consul(addr(node))
}

/// Grants `role` over `names` to an identity, and returns a client with a new token.
#[track_caller]
pub fn client_with_role(node: &Node, identity: &str, role: &str, names: &str) -> Client {
    client(node).with_token(&create_token_with_role(node, identity, role, names))
}

impl Client {
    #[track_caller]
    pub fn put(&self, path: &str, body: impl AsRef<[u8]>) -> Reply {
        self.send("PUT", path, body.as_ref())
    }
}

impl Reply {
    /// Returns the value of `X-Consul-Index`.
    #[track_caller]
    pub fn index(&self) -> u64 {
        let Some(index) = self.header("x-consul-index") else { panic!("no index: {self:?}") };
        index.parse().unwrap()
    }

    /// Asserts the status, and that the body contains `text`.
    #[track_caller]
    pub fn assert_failed(&self, status: u16, text: &str) {
        assert!(self.status == status && self.text().contains(text), "expected {text:?}: {self:?}");
    }
}
