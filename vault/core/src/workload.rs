//! Certificates for workloads: their CA, the profiles that limit what it signs, and the records of
//! what it has signed.
//!
//! Any manager may sign, but a certificate is released only after its record is committed.
//! [`Profile::check_request`] checks the names before signing, and again when the record is applied.

mod authority;
mod holding;
pub mod limits;
mod profile;
mod records;
mod request;

use std::ops::Range;
use std::sync::Arc;

use coffer_pki::workload::{Reason, Serial};
use imbl::OrdMap;

use crate::access::{AccessRefusal, RefusalKind};
use crate::id::{ClusterId, NodeId, ObjectId, ServiceId, TaskId};
use crate::keys::seal::{Kind, SealContext, Sealed};
pub use authority::{Authority, Ca, Phase, Replacement};
pub use holding::{Holding, SharedCertificate, TaskCertificateReport, TaskCertificateRequest};
pub use profile::{DEFAULT_PROFILE, Profile, ProfileSpec, Terms};
pub use records::{Charge, Record, Records};
pub use request::{CertificateRequest, Owner, Requester, Variables};

/// A change to the workload CA, its profiles or its certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CertAction {
    /// Records a certificate, along with its sealed key if a service's tasks share it.
    Record(Box<Record>, Option<(SharedCertificate, Sealed)>),
    Revoke(Serial, Reason),
    /// Stops counting records against any quota. With a reason, it also revokes their certificates.
    Release(Vec<Serial>, Option<Reason>),
    /// Makes all of a service's certificates due for renewal.
    Renew(ServiceId),
    Report(NodeId, Vec<TaskCertificateReport>),
    /// Creates a profile or, given the version that the caller last saw, updates it.
    PutProfile(Box<Profile>, Option<u64>),
    RemoveProfile(String),
    /// Installs a new signing CA.
    Replace(Box<Replacement>),
    /// Ends a phase of a root rotation, provided that the CA still has the given version.
    Advance(u64),
    /// Cancels a root rotation, provided that the CA still has the given version.
    Abort(u64),
    /// Stores the key of a signing CA that another root is going to sign.
    RequestCa(ObjectId, Sealed),
    /// Cleans up what had expired at the given Unix time.
    Sweep(u64),
}

/// A sealed private key, and the index of the log entry that stored it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredKey {
    pub sealed: Sealed,
    pub index: u64,
}

/// The log indexes of the last events that concern one service's certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServiceRevision {
    /// The last event after which the service's tasks must ask for their certificates again.
    pub changed: u64,
    /// The last `coffer cert renew`.
    pub renewed: u64,
}

/// The replicated state of workload certificates.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workload {
    /// `None` until the first use.
    pub authority: Option<Arc<Authority>>,
    /// All private keys. A CA's key has the CA's ID.
    pub keys: OrdMap<ObjectId, StoredKey>,
    /// The key that is waiting for a certificate from another root.
    pub requested_key: Option<ObjectId>,
    /// The profiles by name. `default` is here only if an administrator has changed it.
    pub profiles: OrdMap<String, Arc<Profile>>,
    pub records: Records,
    /// The certificates that a service's tasks share, by service and grant.
    pub shared: OrdMap<(ServiceId, ObjectId), Arc<SharedCertificate>>,
    pub services: OrdMap<ServiceId, ServiceRevision>,
    /// The nodes' last reports, by task and position in its spec.
    pub holdings: OrdMap<(TaskId, u8), Arc<Holding>>,
    /// The index of the last change to the CA or a profile.
    pub revision: u64,
    /// The index of the last revocation.
    pub revocation_index: u64,
    /// The index at which a manager last left. Its disk may hold every key stored until then.
    pub exposed_index: u64,
}

impl Workload {
    /// Returns the context that one of the keys is sealed for.
    pub fn seal_context(cluster: ClusterId, key: ObjectId) -> SealContext {
        SealContext { cluster, kind: Kind::WorkloadKey, object: key, version: 1 }
    }

    pub fn profile(&self, name: &str) -> Result<Arc<Profile>, AccessRefusal> {
        let built_in = || (name == DEFAULT_PROFILE).then(|| Arc::new(Profile::built_in()));
        self.profiles.get(name).cloned().or_else(built_in).ok_or_else(|| {
            RefusalKind::NotFound.with_message(format!(
                "certificate profile {name} not found; see: coffer cert profile ls"
            ))
        })
    }

    /// Returns all profiles, starting with `default`.
    pub fn all_profiles(&self) -> impl Iterator<Item = Arc<Profile>> {
        let others = self.profiles.values().filter(|profile| profile.name() != DEFAULT_PROFILE);
        self.profile(DEFAULT_PROFILE).into_iter().chain(others.cloned())
    }

    pub fn certificate(&self, serial: Serial) -> Option<&Arc<Record>> {
        self.records.get(serial)
    }

    /// Returns when a certificate should be renewed. The window is in the past if the certificate
    /// was revoked or its root has been replaced.
    pub fn renewal_window(&self, record: &Record) -> Range<u64> {
        if record.revoked.is_none() && self.is_under_active_root(record) {
            record.renewal_window()
        } else {
            record.issued_secs.saturating_sub(3_600)..record.issued_secs.saturating_sub(60)
        }
    }

    /// Returns the index of the last event after which a service's tasks must ask again.
    pub fn revision_of(&self, service: ServiceId) -> u64 {
        self.services.get(&service).map_or(0, |revision| revision.changed).max(self.revision)
    }

    pub(crate) fn is_under_active_root(&self, record: &Record) -> bool {
        self.authority.as_ref().is_some_and(|authority| {
            authority.ca(record.issuer).is_some_and(|ca| ca.root == authority.signer().root)
        })
    }

    /// Returns whether a task may keep its certificate.
    pub(crate) fn is_fresh(&self, record: &Record, now_secs: u64) -> bool {
        let service = record.request.requester.service().and_then(|id| self.services.get(&id));
        let profile = self.profiles.get(&record.request.profile);
        !record.is_replaced
            && service.is_none_or(|service| service.renewed < record.index)
            && profile.map_or(0, |profile| profile.version) == record.profile_version
            && record.revoked.is_none()
            && self.is_under_active_root(record)
            && !record.is_future(now_secs)
            && now_secs < record.renewal_window().start
    }
}
