//! The cluster's record of a node, which determines what the node may do.

pub mod addresses;
pub mod connection_slots;
pub mod election;
pub mod handover;
mod key_pin;
pub mod listeners;
pub mod manager_list;
pub mod membership;
pub mod peer_set;
pub mod presence;
pub mod probe;
pub mod raft_peer;

use std::collections::BTreeMap;
use std::net::IpAddr;

use coffer_pki::identity::Claim;
use coffer_pki::pem::pem_to_der;
use coffer_pki::rotation::{Ack, Generation};

use crate::feature::Level;
use crate::id::{NodeId, TokenId};
use crate::labels::{Labels, LabelsError};
use crate::limits::{HOST_BYTES_MAX, MACHINE_LABEL_BYTES_MAX};
pub use crate::node::key_pin::KeyPin;
use crate::node::raft_peer::RaftPeer;
use crate::secret::Meta;
use crate::time::Timestamp;

/// The length of the SHA-256 digest that identifies a node's public key.
pub const KEY_DIGEST_BYTES: usize = 32;

/// A node's role in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Worker,
    Manager,
}

/// A node's availability for tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    Active,
    Pause,
    Drain,
}

/// A node's reachability, as seen by the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// The node has not been heard from since it joined.
    Unknown,
    /// The node has stopped responding, and its tasks are rescheduled on other nodes.
    Down,
    Ready,
}

/// The state of a node's certificate and trusted root CAs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTrust {
    /// The generation of the root CA that issued the node's certificate.
    pub issuer: Generation,
    /// When the node was asked to renew its certificate, in Unix seconds.
    pub renewal_requested_secs: Option<u64>,
    pub ack: Option<Ack>,
    /// When the node was last heard from, in Unix seconds. Only meaningful while it is unreachable.
    pub last_seen_secs: u64,
    /// Until this time, in Unix seconds, the node may re-enroll no matter how long ago its
    /// certificate expired. It is set by an operator, or if the clocks are far behind.
    pub rejoin_deadline_secs: u64,
}

impl Default for NodeTrust {
    fn default() -> Self {
        Self {
            issuer: Generation(1),
            renewal_requested_secs: None,
            ack: None,
            last_seen_secs: 0,
            rejoin_deadline_secs: 0,
        }
    }
}

/// The maximum number of keys that can authenticate a node at once: the key that it last used, and
/// the key in its newly issued certificate.
pub const PINS_MAX: usize = 2;

/// The details that a node reports about its machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    pub os: String,
    pub architecture: String,
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    /// Labels set in the daemon's configuration.
    pub labels: Labels,
    /// Whether the node has a container engine.
    pub runs_images: bool,
    /// When the engine stopped responding, or `None` if it is responding.
    pub engine_silent_since: Option<Timestamp>,
    /// Whether the daemon runs as an unprivileged user.
    pub is_rootless: bool,
    /// Whether the daemon runs no tasks and serves no volumes, and so needs no privileges.
    pub is_dedicated: bool,
    /// The address at which a worker's tasks are listed in the catalog. It is not authenticated.
    pub address: Option<IpAddr>,
}

/// A node's self-reported placement attributes, as confirmed by an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfirmedAttributes {
    pub hostname: String,
    /// The engine labels.
    pub labels: Labels,
}

/// The description that a worker sends when it connects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerDescription {
    pub hostname: String,
    pub engine_version: String,
    /// The highest feature level that the worker supports.
    pub level: Level,
    pub machine: Machine,
}

/// An error for an invalid node description.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DescriptionError {
    #[error(
        "the hostname, platform and version must be printable ASCII and at most {HOST_BYTES_MAX} bytes each"
    )]
    Text,
    #[error(
        "the engine labels total {bytes} bytes, but at most {MACHINE_LABEL_BYTES_MAX} are allowed"
    )]
    LabelBytes { bytes: usize },
    #[error(transparent)]
    Labels(#[from] LabelsError),
}

impl WorkerDescription {
    /// Adds the engine labels, after checking that the description is within its size limits and
    /// cannot inject log lines.
    pub fn with_labels(
        mut self,
        labels: BTreeMap<String, String>,
    ) -> Result<Self, DescriptionError> {
        let Machine { os, architecture, .. } = &self.machine;
        let texts = [&self.hostname, &self.engine_version, os, architecture];
        if texts.into_iter().any(|text| !text.is_empty() && !is_one_word(text)) {
            return Err(DescriptionError::Text);
        }
        let sizes = labels.iter().map(|(key, value)| key.len().saturating_add(value.len()));
        let bytes = sizes.fold(0_usize, usize::saturating_add);
        if bytes > MACHINE_LABEL_BYTES_MAX {
            return Err(DescriptionError::LabelBytes { bytes });
        }
        self.machine.labels = Labels::parse(labels)?;
        Ok(self)
    }

    /// Returns whether a node's record already matches this description.
    pub fn matches_record(&self, node: &Node) -> bool {
        (&node.hostname, &node.engine_version, node.level, &node.machine)
            == (&self.hostname, &self.engine_version, self.level, &self.machine)
    }
}

/// Returns whether a string is a single word of printable ASCII, so that displaying or logging it
/// cannot inject or hide lines.
pub fn is_one_word(text: &str) -> bool {
    (1..=HOST_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// The state of a node that is a stock Docker Engine rather than `cofferd`. It can only ever be a
/// worker.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Engine {
    /// The exact bytes of the engine's latest certificate request. The engine accepts only a
    /// certificate for that request.
    pub request: Vec<u8>,
}

/// A node's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub meta: Meta,
    pub hostname: String,
    /// The node's role. It is `Manager` from the moment the node is promoted until its demotion has
    /// finished. Raft's membership records whether the node actually has a vote.
    pub role: Role,
    pub availability: Availability,
    /// The node's advertised address, as "IP:PORT".
    pub addr: String,
    /// The version of the node's daemon.
    pub engine_version: String,
    /// The highest feature level that the node's daemon supports.
    pub level: Level,
    pub labels: Labels,
    pub status: NodeStatus,
    /// The node's Raft ID while it is a manager. IDs are never reused, even by the same node.
    pub raft_id: Option<u64>,
    pub raft_peer: RaftPeer,
    /// The keys that authenticate the node: the key that it last used and, if it has been issued a
    /// new certificate, the key in that certificate.
    pub pins: Vec<KeyPin>,
    /// The node's latest certificate, in PEM.
    pub certificate: String,
    /// When the certificate expires, in Unix seconds.
    pub certificate_expiry_secs: u64,
    /// The join token that the node used, unless it was a default token.
    pub token: Option<TokenId>,
    pub machine: Machine,
    /// The placement attributes that are trusted for this node. `None` if the node was trusted
    /// without confirmation and its attributes have not changed since. An empty hostname means that
    /// nothing has been confirmed yet.
    pub confirmed: Option<ConfirmedAttributes>,
    /// The state of a node that is a stock Docker Engine, or `None` if the node runs `cofferd`.
    pub engine: Option<Engine>,
    pub trust: NodeTrust,
}

impl Node {
    /// Returns the name to show to operators: the host name, or the ID while that is unknown.
    pub fn name(&self) -> &str {
        if self.hostname.is_empty() { self.id.as_str() } else { &self.hostname }
    }

    /// Returns the role that an operator last requested.
    pub fn desired_role(&self) -> Role {
        if self.raft_peer.demotion.is_some() { Role::Worker } else { self.role }
    }

    /// Returns the placement attributes that the node currently reports.
    pub fn reported(&self) -> ConfirmedAttributes {
        ConfirmedAttributes { hostname: self.hostname.clone(), labels: self.machine.labels.clone() }
    }

    /// Returns whether all of the node's self-reported placement attributes are confirmed.
    pub fn is_confirmed(&self) -> bool {
        let is_current = |confirmed: &ConfirmedAttributes| {
            !confirmed.hostname.is_empty() && *confirmed == self.reported()
        };
        self.confirmed.as_ref().is_none_or(is_current)
    }

    /// Returns whether the node's last certificate was issued to it as a manager.
    pub fn has_manager_certificate(&self) -> bool {
        let chain = pem_to_der(&self.certificate).unwrap_or_default();
        let claim = chain.first().and_then(|leaf| Claim::from_der(leaf).ok());
        claim.is_some_and(|claim| claim.role == coffer_pki::leaf::Role::Manager)
    }

    /// Returns whether the node reports this hostname, or was confirmed under it. A stolen node thus
    /// cannot pass its name to a decoy.
    pub fn has_name(&self, name: &str) -> bool {
        let confirmed = self.confirmed.as_ref().map(|confirmed| confirmed.hostname.as_str());
        !name.is_empty() && (self.hostname == name || confirmed == Some(name))
    }

    /// Returns whether the node's hostname is confirmed.
    pub fn has_confirmed_hostname(&self) -> bool {
        let is_current = |confirmed: &ConfirmedAttributes| {
            !confirmed.hostname.is_empty() && confirmed.hostname == self.hostname
        };
        self.confirmed.as_ref().is_none_or(is_current)
    }

    /// Returns whether an engine label's value, or its absence, is confirmed.
    pub fn has_confirmed_label(&self, key: &str) -> bool {
        let is_current = |confirmed: &ConfirmedAttributes| {
            let confirmed_label = confirmed.labels.as_map().get(key);
            let reported = self.machine.labels.as_map();
            !confirmed.hostname.is_empty() && confirmed_label == reported.get(key)
        };
        self.confirmed.as_ref().is_none_or(is_current)
    }

    /// Returns whether a key authenticates this node.
    pub fn accepts_key(&self, pin: KeyPin) -> bool {
        self.pins.contains(&pin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_must_be_short_and_printable() {
        let longest = "a".repeat(HOST_BYTES_MAX);
        let too_long = "a".repeat(HOST_BYTES_MAX + 1);
        let max = MACHINE_LABEL_BYTES_MAX;
        let bytes = MACHINE_LABEL_BYTES_MAX + 1;
        for (os, label_bytes, expected) in [
            ("", 3, None),
            (longest.as_str(), max, None),
            (too_long.as_str(), 3, Some(DescriptionError::Text)),
            ("a b", 3, Some(DescriptionError::Text)),
            ("a\n", bytes, Some(DescriptionError::Text)),
            ("a", bytes, Some(DescriptionError::LabelBytes { bytes })),
        ] {
            let reported = WorkerDescription {
                hostname: "host".to_owned(),
                engine_version: String::new(),
                level: Level::FIRST,
                machine: Machine { os: os.to_owned(), ..Machine::default() },
            };
            let labels = BTreeMap::from([("key".to_owned(), "v".repeat(label_bytes - 3))]);
            assert_eq!(
                reported.with_labels(labels).err(),
                expected,
                "{os:?} and {label_bytes} bytes"
            );
        }
    }
}
