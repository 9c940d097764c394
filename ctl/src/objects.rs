//! What the daemon's answers say, as plain types: checked when they arrive, shown by the commands.
//!
//! Nothing here knows the wire. Times are nanoseconds since 1970 in UTC.

mod task;

use std::collections::BTreeMap;
use std::num::{NonZeroU32, NonZeroU64};

use zeroize::Zeroizing;

use crate::plaintext::Plaintext;
pub(crate) use coffer_core::service::task::TaskState;
pub(crate) use coffer_proto::v1::{Canary, Holder, LaggingHolder};
pub(crate) use task::{LogLine, Task};

pub(crate) type Labels = BTreeMap<String, String>;

/// What `swarm init` made.
pub(crate) struct Initialized {
    pub(crate) node_id: String,
    pub(crate) worker_token: String,
    pub(crate) address: String,
    pub(crate) unlock_key: Option<PendingKey>,
}

/// A new unlock key, to be activated after it has been printed.
pub(crate) struct PendingKey {
    pub(crate) text: Zeroizing<String>,
    pub(crate) version: u32,
}

/// The unlock keys of a cluster.
pub(crate) struct UnlockKeys {
    pub(crate) active: Option<Zeroizing<String>>,
    pub(crate) pending: Option<PendingKey>,
}

/// The result of waiting for the managers' disks after an autolock change.
pub(crate) struct LockedDisks {
    /// Whether older audit records still use the earlier disk key.
    pub(crate) has_old_audit: bool,
    /// Host names of the managers that have not confirmed the change.
    pub(crate) unconfirmed: Vec<String>,
}

/// What a manager holds whose cluster may be lost.
pub(crate) struct Remains {
    pub(crate) term: u64,
    pub(crate) last_index: u64,
    /// When anything was changed last: nanoseconds since 1970.
    pub(crate) changed_at: i64,
    pub(crate) others: Vec<AskedManager>,
}

/// Another manager that was asked whether it is there.
pub(crate) struct AskedManager {
    pub(crate) name: String,
    pub(crate) addr: String,
    pub(crate) answers: bool,
    pub(crate) is_stranger: bool,
}

/// A node that may come back.
pub(crate) struct Reenrolled {
    pub(crate) id: String,
    /// None for a manager.
    pub(crate) token: Option<String>,
    pub(crate) address: String,
}

/// The two standing tokens, and where a node joins.
pub(crate) struct JoinTokens {
    pub(crate) worker: String,
    /// Or why it is not shown.
    pub(crate) manager: Result<String, String>,
    pub(crate) address: String,
}

/// A rotation of the root that is wanted.
pub(crate) struct RootWanted {
    /// PEM; empty for a root that the managers make.
    pub(crate) certificate: String,
    pub(crate) key: Option<Plaintext>,
    pub(crate) lifetime_secs: Option<u64>,
    pub(crate) is_for_all: bool,
    pub(crate) is_compromised: bool,
    /// URLs of an external CA that signs by it.
    pub(crate) external: Vec<String>,
}

/// The root in use, and what becomes of it.
pub(crate) struct RootStatus {
    pub(crate) certificate: String,
    pub(crate) rotation: Option<RootRotation>,
    /// Managers that are down.
    pub(crate) away: Vec<String>,
    /// When the newest scheduled backup was made.
    pub(crate) backup_at: Option<i64>,
    /// URLs of the external CA that signs; none while the managers do.
    pub(crate) external: Vec<String>,
    /// All roots that count now, in PEM.
    pub(crate) bundle: String,
}

/// How far a rotation of the root is.
pub(crate) struct RootRotation {
    pub(crate) phase: RootPhase,
    /// SHA-256 of the certificate that it leads to.
    pub(crate) digest: String,
    pub(crate) nodes: u64,
    pub(crate) certified: u64,
    pub(crate) trusting: u64,
    /// Some of those that are waited for.
    pub(crate) missing: Vec<String>,
    pub(crate) stale: Vec<String>,
    pub(crate) is_taken_back: bool,
    pub(crate) is_compromised: bool,
    /// The old root does not vouch for the new one.
    pub(crate) is_unvouched: bool,
}

/// Where a rotation of the root is.
#[derive(Clone, Copy)]
pub(crate) enum RootPhase {
    Prepared,
    Trusting,
    Reissuing,
    Retiring,
    Withdrawing,
}

/// A join token beside the standing ones.
pub(crate) struct Token {
    pub(crate) id: String,
    pub(crate) role: &'static str,
    /// Whether it lets anybody in, in one word.
    pub(crate) standing: &'static str,
    pub(crate) created_at: i64,
    /// Without one, it has no end.
    pub(crate) ends_at: Option<i64>,
    pub(crate) uses: u32,
    /// Without one, it lets in any number of nodes.
    pub(crate) uses_max: Option<u32>,
}

/// Such a token, just made.
pub(crate) struct MadeToken {
    pub(crate) token: String,
    pub(crate) listed: Token,
    pub(crate) address: String,
}

/// What `swarm join` did.
pub(crate) struct Joined {
    pub(crate) role: &'static str,
    /// Whether the node takes part already.
    pub(crate) is_done: bool,
}

/// What is to change about a node.
#[derive(Default)]
pub(crate) struct NodeChange {
    pub(crate) role: Option<String>,
    pub(crate) availability: Option<String>,
    pub(crate) label_add: Labels,
    pub(crate) label_rm: Vec<String>,
}

/// What every object has.
pub(crate) struct Meta {
    pub(crate) id: String,
    pub(crate) version_index: u64,
    pub(crate) created_at: i64,
    pub(crate) updated_at: i64,
}

/// A secret or a config.
pub(crate) struct Versioned {
    pub(crate) meta: Meta,
    pub(crate) name: String,
    pub(crate) labels: Labels,
    /// Who fills in its values; empty if nobody does.
    pub(crate) template_driver: String,
    /// The plugin that gives its values; empty if people do.
    pub(crate) driver: String,
    /// Oldest first; empty in a list.
    pub(crate) versions: Vec<Version>,
    /// Who holds which version: one entry for each version and service.
    pub(crate) holders: Vec<Holder>,
    pub(crate) rollout: Rollout,
    /// A config's current value. No call ever answers with a secret's.
    pub(crate) data: Vec<u8>,
}

/// How far an object's versions have spread. Empty in a list.
#[derive(Default)]
pub(crate) struct Rollout {
    pub(crate) current: u32,
    /// The running canary, or else the last one.
    pub(crate) canary: Option<Canary>,
    pub(crate) lagging: Vec<LaggingHolder>,
    /// Reasons why holders may be missing.
    pub(crate) blind_spots: Vec<String>,
}

/// What new objects have in common.
#[derive(Default)]
pub(crate) struct Traits {
    pub(crate) labels: Labels,
    pub(crate) version_limit: Option<NonZeroU32>,
    /// Empty: values are taken as they are.
    pub(crate) template_driver: String,
    /// Empty: values come with the request.
    pub(crate) driver: String,
    /// Seconds; 0 for never.
    pub(crate) driver_refresh: u32,
}

/// What is known of one value.
pub(crate) struct Version {
    pub(crate) number: u32,
    pub(crate) created_at: i64,
    pub(crate) labels: Vec<String>,
    pub(crate) size_bytes: u64,
}

/// How new versions come in.
#[derive(Default)]
pub(crate) struct Rotation {
    /// Whether tasks read them at once.
    pub(crate) is_active: bool,
    /// How many tasks of each service read them first; 0 if that is not wanted.
    pub(crate) canary: u8,
    /// A label of the user's own; empty for none.
    pub(crate) label: String,
    /// The version index that the object must still have.
    pub(crate) expected: Option<NonZeroU64>,
    /// Makes no version of a value that is the current one already.
    pub(crate) only_changed: bool,
}

/// What is to change in an object itself.
pub(crate) struct Change {
    /// All labels that it is to have, and the version index that they were made from.
    pub(crate) labels: Option<(Labels, u64)>,
    /// How many versions are kept.
    pub(crate) version_limit: Option<NonZeroU32>,
}

/// How far the values are sealed under the newest data key.
pub(crate) struct KeyStatus {
    pub(crate) epoch: u32,
    pub(crate) values_left: u64,
    pub(crate) epochs_kept: usize,
}

/// A change of an object.
pub(crate) struct Event {
    pub(crate) index: u64,
    pub(crate) at: i64,
    pub(crate) kind: String,
    pub(crate) action: String,
    pub(crate) id: String,
    /// Its name, and what is otherwise now.
    pub(crate) attributes: Labels,
}

/// A certificate that was issued. Digests and the serial number are hexadecimal.
pub(crate) struct Certificate {
    pub(crate) number: u64,
    pub(crate) issued_at: i64,
    /// Empty for one that may sign others.
    pub(crate) node: String,
    /// `worker`, `manager`, `root` or `unknown`.
    pub(crate) kind: &'static str,
    pub(crate) begins_at: i64,
    pub(crate) ends_at: i64,
    pub(crate) serial: String,
    pub(crate) digest: String,
    pub(crate) key: String,
    pub(crate) chain: String,
}

/// What reading back the chain of certificates brought.
pub(crate) struct ChainReport {
    /// It holds from this number on.
    pub(crate) first: u64,
    pub(crate) count: u64,
    pub(crate) head: String,
    /// What does not hold, if anything.
    pub(crate) broken: String,
}

pub(crate) struct Node {
    pub(crate) id: String,
    pub(crate) hostname: String,
    /// `Ready`, `Down` and so on, as shown.
    pub(crate) state: &'static str,
    pub(crate) availability: &'static str,
    /// `Leader`, `Reachable`, `Unreachable`, `Unknown`; empty for a worker.
    pub(crate) manager_status: &'static str,
    pub(crate) engine_version: String,
    /// Whether this node gave the answer.
    pub(crate) is_self: bool,
    pub(crate) role: &'static str,
    pub(crate) addr: String,
    pub(crate) labels: Labels,
    pub(crate) version_index: u64,
    pub(crate) created_at: i64,
    pub(crate) updated_at: i64,
    /// Seconds since 1970.
    pub(crate) certificate_end: u64,
    /// Whether its host name and engine labels are more than its own word.
    pub(crate) is_confirmed: bool,
    /// Whether it was asked for a new certificate and does not have one yet.
    pub(crate) is_renewal_pending: bool,
    /// Why a promotion or demotion has not finished. Empty if none is pending.
    pub(crate) role_obstacle: String,
    pub(crate) machine: Machine,
}

/// What a node said of its machine.
#[derive(Default)]
pub(crate) struct Machine {
    pub(crate) os: String,
    pub(crate) architecture: String,
    pub(crate) nano_cpus: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) labels: Labels,
    /// It runs a stock Docker Engine.
    pub(crate) is_engine: bool,
    /// Images as well as commands.
    pub(crate) runs_images: bool,
    /// Since when its Docker Engine does not answer; 0 while it does.
    pub(crate) engine_silent_since: i64,
}
