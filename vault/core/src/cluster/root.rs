//! The cluster's root CA, its predecessors, any rotation in progress, and the resulting
//! instructions for nodes.
//!
//! The rotation rules are in `coffer_pki::rotation`. This module holds the state that the managers
//! replicate.

use coffer_pki::rotation::{Ack, Generation, Options, Phase, Rotation, RotationMode};
use coffer_pki::url::HttpsUrl;

use crate::id::NodeId;
use crate::keys::seal::Sealed;
use crate::node::KeyPin;
pub use crate::node::NodeTrust;

/// The maximum number of cross-signed certificates that link back to earlier root CAs. The longest
/// allowed chain consists of these plus the node's own certificate.
pub const LINKS_MAX: usize = 3;
/// The maximum number of permanently distrusted root CAs. The oldest are evicted first, and will
/// have expired by then.
pub const DENIED_MAX: usize = 256;
/// The maximum number of external CA URLs. They are tried in order while the node waits.
pub const EXTERNAL_MAX: usize = 4;

/// The state of a cluster's root CAs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Roots {
    /// The generation of the current root CA, which the join tokens refer to.
    pub generation: Generation,
    /// The highest generation so far. Generations are never reused.
    pub last_used: Generation,
    /// The ID of the last rotation. Rolling one back counts as another rotation.
    pub last_rotation: u64,
    pub change: Option<Box<RootChange>>,
    /// Cross-signed certificates in PEM, newest first. Each is signed by the preceding root CA,
    /// linking the current one back to earlier ones.
    pub links: Vec<String>,
    /// The keys of root CAs that are never trusted, even if cross-signed.
    pub denied: Vec<KeyPin>,
    /// The certificate lifetime, if one was configured.
    pub lifetime_secs: Option<u64>,
    /// When the cluster last came back from an outage during which all managers' certificates
    /// expired, in Unix seconds.
    pub resumed_at_secs: u64,
    /// The external CAs that sign with the current root CA. Empty if the managers sign certificates
    /// themselves.
    pub external: Vec<HttpsUrl>,
}

impl Default for Roots {
    fn default() -> Self {
        Self {
            generation: Generation(1),
            last_used: Generation(1),
            last_rotation: 0,
            change: None,
            links: Vec::new(),
            denied: Vec::new(),
            lifetime_secs: None,
            resumed_at_secs: 0,
            external: Vec::new(),
        }
    }
}

/// A rotation in progress, and the new root CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RootChange {
    pub rotation: Rotation,
    pub options: Options,
    /// The new root CA's generation.
    pub generation: Generation,
    /// The new root CA's certificate, as one PEM block.
    pub certificate: String,
    /// The new root CA's sealed private key, or `None` if only an external CA has it.
    pub key: Option<Sealed>,
    /// The new root CA, cross-signed by the current one. Empty if the current one is compromised or
    /// the managers cannot sign with it.
    pub link: String,
    /// The current root CA, cross-signed by the new one, for rolling back. Like `link`, it may be
    /// empty.
    pub back_link: String,
    /// The external CAs that sign with the new root CA. Empty if the managers sign certificates
    /// themselves.
    pub external: Vec<HttpsUrl>,
}

/// The parameters for starting a rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeginRotation {
    /// The new rotation's ID, which must be the last rotation's ID plus one.
    pub id: u64,
    /// The new root CA's generation, which must be the last used generation plus one. The key is
    /// sealed for this generation.
    pub to: Generation,
    pub mode: RotationMode,
    pub options: Options,
    pub certificate: String,
    pub key: Option<Sealed>,
    pub link: String,
    pub back_link: String,
    /// The new certificate lifetime, if it changes.
    pub lifetime_secs: Option<u64>,
    pub external: Vec<HttpsUrl>,
}

/// A step in a root CA rotation. Each step identifies its rotation and has no effect on any other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationStep {
    Begin(Box<BeginRotation>),
    Enter(u64, Phase),
    /// Asks these nodes to renew their certificates.
    RequestRenewal(u64, Vec<NodeId>),
    /// Records that the node has saved the trust bundle to disk.
    Acknowledge(NodeId, Ack),
    Abort(u64),
    /// Finishes a rotation that is in the given phase. Includes new worker and manager join tokens
    /// if the root CA changes.
    Finish(u64, Phase, Option<Box<[Sealed; 2]>>),
    /// Sets the external CAs for the current root CA. With an empty list, the managers go back to
    /// signing certificates themselves.
    SignBy(Vec<HttpsUrl>),
}

/// The current trust and renewal instructions for a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustInstructions {
    /// The root CAs to trust, in PEM.
    pub bundle: String,
    /// The acknowledgment to send once the bundle is on disk, or `None` if it was already sent.
    pub ack: Option<Ack>,
    /// Whether the node should renew its certificate now.
    pub should_renew: bool,
}

/// A reason for rejecting a rotation step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RootRefusal {
    #[error(
        "a root CA rotation is in progress; wait for it to finish (coffer cluster ca --status), or abort it with: coffer cluster ca --abort"
    )]
    Running,
    #[error("all root CA generation numbers have been used")]
    Exhausted,
    #[error("no root CA rotation is in progress")]
    NoRotation,
    #[error("the root CA rotation has advanced in the meantime; see: coffer cluster ca --status")]
    OutOfStep,
    #[error(
        "cannot abort: nodes already trust only the new root CA. To replace it, rotate again: coffer cluster ca --rotate"
    )]
    TooLate,
    #[error("the root CA rotation is already being aborted")]
    AlreadyAborted,
    #[error(
        "cannot roll back to the old root CA because its key is compromised; rotate again once this rotation has finished"
    )]
    Compromised,
    /// The certificate was signed by a root CA that is not the current signer, and must be
    /// reissued.
    #[error("the signing root CA has changed: try again")]
    Signer,
    #[error(
        "only the external CA has the root CA key: specify an external CA, or replace the root CA with: coffer cluster ca --rotate"
    )]
    NoKey,
}
