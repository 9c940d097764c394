//! Reads a node's keys from its files as the daemon does, so that tests can check whether they
//! appear elsewhere.

use std::fs;

use coffer_storage::disk_key::{self, DiskKey};
use coffer_storage::keyring::{self, Keyring};
use coffer_storage::node::{self, Membership};

use crate::node::Node;

/// A node's disk key and data keys.
pub struct KeyFiles {
    pub disk_key: DiskKey,
    pub keyring: Keyring,
}

impl KeyFiles {
    /// Reads the keys from the state directory.
    pub fn read(node: &Node) -> Self {
        let read_file = |name| {
            fs::read(node.state_dir().join("cluster").join(name))
                .expect("the state file should exist")
        };
        let disk_key =
            DiskKey::parse(&read_file(disk_key::NAME)).expect("the node should not be locked");
        let membership = Membership::parse(disk_key.expose(), &read_file(node::NAME))
            .expect("the state file should be valid");
        let file = read_file(keyring::NAME);
        let keyring = Keyring::parse(disk_key.expose(), &membership.context(), &file);
        Self { keyring: keyring.expect("the state file should be valid"), disk_key }
    }
}
