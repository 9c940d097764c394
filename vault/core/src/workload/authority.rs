//! The workload CA's certificates, and the phases of a root rotation.
//!
//! A new root is first distributed beside the old one. It then takes over signing, with a cross
//! certificate in each chain for clients that only know the old root. The old root is dropped once
//! its certificates are no longer in use.

use super::limits::{CAS_MAX, SIGNER_RENEWAL_SECS};
use crate::access::{AccessRefusal, RefusalKind, invalid};
use crate::id::ObjectId;
use crate::keys::seal::Sealed;

/// A root or a signing CA.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ca {
    pub id: ObjectId,
    /// The ID of the CA's root, which for a root is its own.
    pub root: ObjectId,
    /// The certificate as PEM. For a signing CA, any intermediates above it follow.
    pub certificate: String,
    /// For a root, its certificate signed by the previous root. Otherwise empty.
    pub cross: String,
    pub subject: String,
    pub start_secs: u64,
    /// The earliest expiry in the chain.
    pub expiry_secs: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    Stable,
    /// A new root is trusted, but its signing CA, `next`, is not used yet.
    Distributing {
        next: ObjectId,
        since_index: u64,
    },
    /// The new root signs, and the old one is still trusted.
    Reissuing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authority {
    /// The CAs, oldest first. Invariant: includes the active signing CA, and each CA's root.
    pub cas: Vec<Ca>,
    /// The ID of the active signing CA.
    pub active: ObjectId,
    pub phase: Phase,
    /// The log index of the last change.
    pub version: u64,
    /// The time of the last change.
    pub changed_secs: u64,
}

/// A new signing CA, possibly under a new root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replacement {
    /// The version of the authority that this was prepared for, or 0 if there was none.
    pub expected: u64,
    pub root: Option<Ca>,
    pub signer: Ca,
    pub keys: Vec<(ObjectId, Sealed)>,
    /// Whether to stop trusting all other CAs at once.
    pub is_immediate: bool,
}

impl Ca {
    pub fn is_valid_at(&self, now_secs: u64) -> bool {
        (self.start_secs..self.expiry_secs).contains(&now_secs)
    }

    pub fn is_root(&self) -> bool {
        self.id == self.root
    }
}

impl Authority {
    pub fn ca(&self, id: ObjectId) -> Option<&Ca> {
        self.cas.iter().find(|ca| ca.id == id)
    }

    pub fn signer(&self) -> &Ca {
        self.ca(self.active).expect("the active signing CA is listed")
    }

    pub fn root_of(&self, ca: &Ca) -> &Ca {
        self.ca(ca.root).expect("each CA's root is listed")
    }

    /// Returns the active signing CA's root.
    pub fn root(&self) -> &Ca {
        self.root_of(self.signer())
    }

    /// Returns whether the invariant of `cas` holds.
    pub fn is_complete(&self) -> bool {
        let next =
            if let Phase::Distributing { next, .. } = self.phase { next } else { self.active };
        let roots = self.cas.iter().map(|ca| ca.root);
        roots.chain([self.active, next]).all(|id| self.ca(id).is_some())
    }

    /// Returns the trusted roots, as PEM.
    pub fn bundle(&self) -> String {
        self.cas.iter().filter(|ca| ca.is_root()).map(|ca| ca.certificate.as_str()).collect()
    }

    /// Returns the chain that a server sends with a certificate.
    pub fn chain(&self, leaf: &str, issuer: &Ca) -> String {
        [leaf, &issuer.certificate, &self.root_of(issuer).cross].concat()
    }

    /// Returns the path from a CA up to and including its root.
    pub fn path(&self, ca: &Ca) -> String {
        let root = if ca.is_root() { "" } else { &self.root_of(ca).certificate };
        [&ca.certificate, root].concat()
    }

    /// Returns whether the signing CA should be replaced: it is past half of its life and a new one
    /// would outlive it, or it was created by a clock that has since been set back.
    pub fn is_signer_due(&self, now_secs: u64) -> bool {
        let signer = self.signer();
        let root = self.root();
        let is_old = signer.expiry_secs.saturating_sub(now_secs) < SIGNER_RENEWAL_SECS
            && signer.expiry_secs < root.expiry_secs;
        root.is_valid_at(now_secs) && (is_old || now_secs < signer.start_secs)
    }

    /// Returns the authority with a new signing CA. A new root starts a rotation.
    pub(crate) fn with_replacement(
        current: Option<&Self>,
        new: &Replacement,
        version: u64,
        changed_secs: u64,
    ) -> Result<Self, AccessRefusal> {
        let cas: Vec<_> = new.root.iter().chain([&new.signer]).cloned().collect();
        let signer = new.signer.id;

        // An immediate replacement drops all other CAs, as if there had never been any.
        let Some(current) = current.filter(|_| !new.is_immediate) else {
            return Ok(Self { cas, active: signer, phase: Phase::Stable, version, changed_secs });
        };

        if current.cas.len() >= CAS_MAX {
            return Err(RefusalKind::Full.with_message(format!(
                "there are already {CAS_MAX} CAs: wait until the certificates of the retired ones \
                 have expired"
            )));
        }

        let mut updated = Self { version, changed_secs, ..current.clone() };
        updated.cas.extend(cas);
        if new.root.is_none() {
            updated.active = signer;
        } else if current.phase == Phase::Stable {
            // Clients must trust the new root before its CA signs anything.
            updated.phase = Phase::Distributing { next: signer, since_index: version };
        } else {
            return Err(invalid("a root rotation is already in progress; see: coffer cert ca"));
        }
        Ok(updated)
    }

    /// Returns the authority in the next phase.
    pub(crate) fn with_next_phase(&self, version: u64, changed_secs: u64) -> Self {
        match self.phase {
            Phase::Distributing { next, .. } => Self {
                active: next,
                phase: Phase::Reissuing,
                version,
                changed_secs,
                ..self.clone()
            },
            Phase::Reissuing | Phase::Stable => self.with_active_root_only(version, changed_secs),
        }
    }

    pub(crate) fn with_active_root_only(&self, version: u64, changed_secs: u64) -> Self {
        let cas = self.cas.iter().filter(|ca| ca.root == self.signer().root).cloned().collect();
        Self { cas, active: self.active, phase: Phase::Stable, version, changed_secs }
    }

    /// Returns whether a CA belongs to the root that is being distributed.
    pub fn is_next(&self, ca: &Ca) -> bool {
        matches!(self.phase, Phase::Distributing { .. }) && ca.root != self.signer().root
    }
}
