//! Encoding of leases, child sessions and renewals.

use coffer_core::access::{Lease, LeaseTerms, SessionChange};
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::access_step::Step;

use super::decode_key;
use crate::codec::{CodecError, required};

pub(super) fn encode_change(change: SessionChange) -> Step {
    match change {
        SessionChange::CreateChild { key, parent, terms } => {
            Step::CreateSession(stored::CreateSession {
                key: key.bytes().to_vec(),
                parent: parent.bytes().to_vec(),
                terms: Some(encode_terms(terms)),
            })
        }
        SessionChange::RemoveToken(digest) => Step::RemoveToken(digest.0.to_vec()),
        SessionChange::Renew { key, ttl_ns } => {
            Step::RenewSession(stored::RenewSession { key: key.bytes().to_vec(), ttl_ns })
        }
    }
}

pub(super) fn decode_child(child: &stored::CreateSession) -> Result<SessionChange, CodecError> {
    let key = decode_key(&child.key)?;
    let parent = decode_key(&child.parent)?;
    Ok(SessionChange::CreateChild { key, parent, terms: decode_terms(child.terms)? })
}

pub(super) fn decode_renewal(renewal: &stored::RenewSession) -> Result<SessionChange, CodecError> {
    Ok(SessionChange::Renew { key: decode_key(&renewal.key)?, ttl_ns: renewal.ttl_ns })
}

pub(super) fn encode_lease(lease: Lease) -> stored::Lease {
    stored::Lease {
        parent: lease.parent.map(|key| key.bytes().to_vec()),
        issued_at: lease.issued_at.nanos(),
        renewed_at: lease.renewed_at.nanos(),
        terms: Some(encode_terms(lease.terms)),
    }
}

pub(super) fn decode_lease(lease: &stored::Lease) -> Result<Lease, CodecError> {
    Ok(Lease {
        parent: lease.parent.as_deref().map(decode_key).transpose()?,
        issued_at: Timestamp::from_nanos(lease.issued_at),
        renewed_at: Timestamp::from_nanos(lease.renewed_at),
        terms: decode_terms(lease.terms)?,
    })
}

fn encode_terms(LeaseTerms { ttl_ns, max_ttl_ns, is_renewable }: LeaseTerms) -> stored::LeaseTerms {
    stored::LeaseTerms { ttl_ns, max_ttl_ns, is_renewable }
}

fn decode_terms(terms: Option<stored::LeaseTerms>) -> Result<LeaseTerms, CodecError> {
    let stored::LeaseTerms { ttl_ns, max_ttl_ns, is_renewable } = required("lease terms", terms)?;
    Ok(LeaseTerms { ttl_ns, max_ttl_ns, is_renewable })
}
