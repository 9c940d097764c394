//! A node, as the cluster knows it. The record decides what a node may do.

pub mod addresses;
pub mod connection_slots;
mod key_pin;
pub mod listeners;
pub mod manager_list;
pub mod membership;
pub mod peer_set;
pub mod presence;
pub mod probe;
pub mod seat;

use std::collections::BTreeMap;

use coffer_pki::rotation::{Ack, Generation};

use crate::feature::Level;
use crate::id::{NodeId, TokenId};
use crate::labels::{Labels, LabelsError};
use crate::limits::{HOST_BYTES_MAX, MACHINE_LABEL_BYTES_MAX};
pub use crate::node::key_pin::KeyPin;
use crate::node::seat::Seat;
use crate::secret::Meta;
use crate::time::Timestamp;

/// Bytes of the digest that a node's key is known by: SHA-256 of its public key.
pub const KEY_DIGEST_BYTES: usize = 32;

/// What a node is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Worker,
    Manager,
}

/// Whether tasks are placed on a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Availability {
    Active,
    Pause,
    Drain,
}

/// Whether a node is heard of, as the leader knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// It joined, and was not heard of since.
    Unknown,
    /// It was not heard of for a while: its tasks run elsewhere.
    Down,
    Ready,
}

/// What is known of a node's trust and certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeTrust {
    /// Whose certificate it has.
    pub issuer: Generation,
    /// When it was asked to take a new one: seconds since 1970.
    pub asked_secs: Option<u64>,
    pub ack: Option<Ack>,
    /// When it was last heard of, if it is not now: seconds since 1970.
    pub heard_secs: u64,
    /// Until then an operator lets it come back, however long its certificate has ended: seconds since 1970.
    pub returns_until_secs: u64,
}

impl Default for NodeTrust {
    fn default() -> Self {
        Self {
            issuer: Generation(1),
            asked_secs: None,
            ack: None,
            heard_secs: 0,
            returns_until_secs: 0,
        }
    }
}

/// Keys that prove a node at one time: the one last seen, and one issued after it.
pub const PINS_MAX: usize = 2;

/// What is told of a node's machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Machine {
    pub os: String,
    pub architecture: String,
    pub nano_cpus: u64,
    pub memory_bytes: u64,
    /// What whoever runs its daemon says of it.
    pub labels: Labels,
    /// Whether it has an engine for containers.
    pub runs_images: bool,
    /// Since when that engine does not answer; none while it does.
    pub engine_silent_since: Option<Timestamp>,
    /// Whether its daemon runs as an ordinary user.
    pub is_rootless: bool,
}

/// What a node says of itself that tasks can be placed by, as an operator confirmed it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Confirmed {
    pub hostname: String,
    /// Of its engine.
    pub labels: Labels,
}

/// What a worker says of itself when it comes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Described {
    pub hostname: String,
    pub engine_version: String,
    /// The feature level that it knows.
    pub level: Level,
    pub machine: Machine,
}

/// A description that is not kept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DescriptionError {
    #[error(
        "host name, platform and version are printable ASCII of {HOST_BYTES_MAX} bytes at most"
    )]
    Text,
    #[error(
        "the labels of the engine have {bytes} bytes, at most {MACHINE_LABEL_BYTES_MAX} are kept"
    )]
    LabelBytes { bytes: usize },
    #[error(transparent)]
    Labels(#[from] LabelsError),
}

impl Described {
    /// It with the labels of its engine, once it is bounded and makes no lines of its own.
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

    /// Whether a node's record says all of it.
    pub fn is_known_of(&self, node: &Node) -> bool {
        (&node.hostname, &node.engine_version, node.level, &node.machine)
            == (&self.hostname, &self.engine_version, self.level, &self.machine)
    }
}

/// Whether a text that others show and log is one word of plain letters: it makes no line of its own, and hides
/// none.
pub fn is_one_word(text: &str) -> bool {
    (1..=HOST_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
}

/// A stock Docker Engine, and no node of ours: a worker for good.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Engine {
    /// Its latest certificate request, byte for byte: it takes no certificate but for that one.
    pub request: Vec<u8>,
}

/// A node's record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub id: NodeId,
    pub meta: Meta,
    pub hostname: String,
    /// `Manager` from a promotion until its demotion has finished. Whether the node has a vote in
    /// between is recorded in Raft's membership.
    pub role: Role,
    pub availability: Availability,
    /// Where others reach it: "IP:PORT".
    pub addr: String,
    /// Version of the daemon that it runs.
    pub engine_version: String,
    /// The feature level that its daemon knows.
    pub level: Level,
    pub labels: Labels,
    pub status: NodeStatus,
    /// Its number in Raft while it is a manager. Never used twice, not even by the same node.
    pub raft_id: Option<u64>,
    pub seat: Seat,
    /// The keys that prove it: the one last seen, and one that was issued after it.
    pub pins: Vec<KeyPin>,
    /// Its latest certificate in PEM.
    pub certificate: String,
    /// When that ends: seconds since 1970.
    pub certificate_end_secs: u64,
    /// What it joined with, unless that was a standing token.
    pub token: Option<TokenId>,
    pub machine: Machine,
    /// `None` while it says what it said when it was believed without a question; without a host name, nothing was
    /// ever confirmed.
    pub confirmed: Option<Confirmed>,
    /// None of one that runs `cofferd`.
    pub engine: Option<Engine>,
    pub trust: NodeTrust,
}

impl Node {
    /// Returns the name to show to operators: the host name, or the ID while that is unknown.
    pub fn name(&self) -> &str {
        if self.hostname.is_empty() { self.id.as_str() } else { &self.hostname }
    }

    /// Returns the role that an operator asked for last.
    pub fn desired_role(&self) -> Role {
        if self.seat.demotion.is_some() { Role::Worker } else { self.role }
    }

    /// What it says of itself now.
    pub fn said(&self) -> Confirmed {
        Confirmed { hostname: self.hostname.clone(), labels: self.machine.labels.clone() }
    }

    /// Whether all that it says of itself, and tasks can be placed by, is confirmed.
    pub fn is_confirmed(&self) -> bool {
        let is_its = |known: &Confirmed| !known.hostname.is_empty() && *known == self.said();
        self.confirmed.as_ref().is_none_or(is_its)
    }

    /// Whether an operator knows that its host name is its own.
    pub fn has_confirmed_hostname(&self) -> bool {
        let is_its =
            |known: &Confirmed| !known.hostname.is_empty() && known.hostname == self.hostname;
        self.confirmed.as_ref().is_none_or(is_its)
    }

    /// The same of a label of its engine: that it has it, or that it has none.
    pub fn has_confirmed_label(&self, key: &str) -> bool {
        let is_its = |known: &Confirmed| {
            let (known_label, said) =
                (known.labels.as_map().get(key), self.machine.labels.as_map());
            !known.hostname.is_empty() && known_label == said.get(key)
        };
        self.confirmed.as_ref().is_none_or(is_its)
    }

    /// Whether a key proves this node.
    pub fn is_proven_by(&self, pin: KeyPin) -> bool {
        self.pins.contains(&pin)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_node_says_is_short_and_makes_no_lines_of_its_own() {
        let (longest, too_long) = ("a".repeat(HOST_BYTES_MAX), "a".repeat(HOST_BYTES_MAX + 1));
        let (most, bytes) = (MACHINE_LABEL_BYTES_MAX, MACHINE_LABEL_BYTES_MAX + 1);
        for (os, label_bytes, refused) in [
            ("", 3, None),
            (longest.as_str(), most, None),
            (too_long.as_str(), 3, Some(DescriptionError::Text)),
            ("a b", 3, Some(DescriptionError::Text)),
            ("a\n", bytes, Some(DescriptionError::Text)),
            ("a", bytes, Some(DescriptionError::LabelBytes { bytes })),
        ] {
            let said = Described {
                hostname: "host".to_owned(),
                engine_version: String::new(),
                level: Level::FIRST,
                machine: Machine { os: os.to_owned(), ..Machine::default() },
            };
            let labels = BTreeMap::from([("key".to_owned(), "v".repeat(label_bytes - 3))]);
            assert_eq!(said.with_labels(labels).err(), refused, "{os:?} and {label_bytes} bytes");
        }
    }
}
