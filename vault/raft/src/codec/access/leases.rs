//! Encoding of leases, child sessions and renewals.

use coffer_core::access::{Lease, LeaseTerms, SessionChange};
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::access_step::Step;

use super::key_from;
use crate::codec::{CodecError, required};

pub(super) fn change_to(change: SessionChange) -> Step {
    match change {
        SessionChange::CreateChild { key, parent, terms } => {
            Step::CreateSession(stored::CreateSession {
                key: key.bytes().to_vec(),
                parent: parent.bytes().to_vec(),
                terms: Some(terms_to(terms)),
            })
        }
        SessionChange::RemoveToken(digest) => Step::RemoveToken(digest.0.to_vec()),
        SessionChange::Renew { key, ttl_ns } => {
            Step::RenewSession(stored::RenewSession { key: key.bytes().to_vec(), ttl_ns })
        }
    }
}

pub(super) fn child_from(child: &stored::CreateSession) -> Result<SessionChange, CodecError> {
    let key = key_from(&child.key)?;
    let parent = key_from(&child.parent)?;
    Ok(SessionChange::CreateChild { key, parent, terms: terms_from(child.terms)? })
}

pub(super) fn renewal_from(renewal: &stored::RenewSession) -> Result<SessionChange, CodecError> {
    Ok(SessionChange::Renew { key: key_from(&renewal.key)?, ttl_ns: renewal.ttl_ns })
}

pub(super) fn lease_to(lease: Lease) -> stored::Lease {
    stored::Lease {
        parent: lease.parent.map(|key| key.bytes().to_vec()),
        issued_at: lease.issued_at.nanos(),
        renewed_at: lease.renewed_at.nanos(),
        terms: Some(terms_to(lease.terms)),
    }
}

pub(super) fn lease_from(lease: &stored::Lease) -> Result<Lease, CodecError> {
    Ok(Lease {
        parent: lease.parent.as_deref().map(key_from).transpose()?,
        issued_at: Timestamp::from_nanos(lease.issued_at),
        renewed_at: Timestamp::from_nanos(lease.renewed_at),
        terms: terms_from(lease.terms)?,
    })
}

fn terms_to(LeaseTerms { ttl_ns, max_ttl_ns, is_renewable }: LeaseTerms) -> stored::LeaseTerms {
    stored::LeaseTerms { ttl_ns, max_ttl_ns, is_renewable }
}

fn terms_from(terms: Option<stored::LeaseTerms>) -> Result<LeaseTerms, CodecError> {
    let stored::LeaseTerms { ttl_ns, max_ttl_ns, is_renewable } = required("lease terms", terms)?;
    Ok(LeaseTerms { ttl_ns, max_ttl_ns, is_renewable })
}
