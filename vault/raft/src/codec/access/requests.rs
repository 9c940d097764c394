//! Encoding for access requests and changes to them.

use coffer_core::access::{
    AccessRequest, Decision, Names, RequestChange, RequestedGrant, Role, Verdict,
};
use coffer_core::audit::attribution::Note;
use coffer_core::id::ObjectId;
use coffer_core::time::Timestamp;
use coffer_proto::stored::{self, access_request_step};

use super::decode_identity_name;
use crate::codec::common::{variant_from_number, variant_to_number};
use crate::codec::{CodecError, required};

/// The on-disk number for each verdict.
const VERDICTS: [(Verdict, u32); 3] =
    [(Verdict::Approved, 1), (Verdict::Denied, 2), (Verdict::Withdrawn, 3)];

pub(super) fn encode_step(step: &RequestChange) -> stored::AccessRequestStep {
    let (id, step) = match step {
        RequestChange::Open(id, grant) => {
            (id, access_request_step::Step::Open(encode_grant(grant)))
        }
        RequestChange::Close(id, decision) => {
            (id, access_request_step::Step::Close(encode_decision(decision)))
        }
    };
    stored::AccessRequestStep { id: id.to_string(), step: Some(step) }
}

pub(super) fn decode_step(step: stored::AccessRequestStep) -> Result<RequestChange, CodecError> {
    let id = ObjectId::parse(&step.id)?;
    Ok(match step.step.ok_or(CodecError::UnknownAction)? {
        access_request_step::Step::Open(grant) => RequestChange::Open(id, decode_grant(grant)?),
        access_request_step::Step::Close(decision) => {
            RequestChange::Close(id, decode_decision(decision)?)
        }
    })
}

pub(super) fn encode_request(request: &AccessRequest) -> stored::AccessRequest {
    stored::AccessRequest {
        id: request.id.to_string(),
        requester: request.requester.to_string(),
        grant: Some(encode_grant(&request.grant)),
        until: request.until.nanos(),
        decision: request.decision.as_ref().map(encode_decision),
    }
}

pub(in crate::codec) fn request_from(
    request: stored::AccessRequest,
) -> Result<AccessRequest, CodecError> {
    Ok(AccessRequest {
        id: ObjectId::parse(&request.id)?,
        requester: ObjectId::parse(&request.requester)?,
        grant: decode_grant(required("wanted role", request.grant)?)?,
        until: Timestamp::from_nanos(request.until),
        decision: request.decision.map(decode_decision).transpose()?,
    })
}

fn encode_grant(grant: &RequestedGrant) -> stored::RequestedGrant {
    stored::RequestedGrant {
        identity: grant.identity.to_string(),
        role: grant.role.to_string(),
        names: grant.names.to_string(),
        duration_secs: grant.duration_secs,
        reason: grant.reason.as_str().to_owned(),
    }
}

fn decode_grant(grant: stored::RequestedGrant) -> Result<RequestedGrant, CodecError> {
    Ok(RequestedGrant {
        identity: decode_identity_name(&grant.identity)?,
        role: Role::parse(&grant.role).map_err(|_| CodecError::Range { field: "role" })?,
        names: Names::parse(&grant.names).map_err(|_| CodecError::Range { field: "names" })?,
        duration_secs: grant.duration_secs,
        reason: Note::new(&grant.reason),
    })
}

fn encode_decision(decision: &Decision) -> stored::Decision {
    let decided_by = decision.decided_by.as_ref().map(ToString::to_string);
    stored::Decision { verdict: variant_to_number(&VERDICTS, decision.verdict), by: decided_by }
}

fn decode_decision(decision: stored::Decision) -> Result<Decision, CodecError> {
    Ok(Decision {
        verdict: variant_from_number("verdict", &VERDICTS, decision.verdict)?,
        decided_by: decision.by.as_deref().map(decode_identity_name).transpose()?,
    })
}
