//! Encoding of the cached results of commands: outcomes and refusals.

use coffer_core::id::{NodeId, ObjectId, TokenId};
use coffer_core::name::SecretName;
use coffer_core::secret::VersionRef;
use coffer_core::state::command::{HolderName, ObjectKind, Outcome, Refusal};
use coffer_proto::stored;
use coffer_proto::stored::outcome::Outcome as Stored;
use coffer_proto::stored::refusal::Refusal as StoredRefusal;

use super::common::{decode_versions, encode_versions, variant_from_number, variant_to_number};
use super::{CodecError, access, delivery, required, root, token};

pub(crate) fn encode_outcome(outcome: &Outcome) -> stored::Outcome {
    let outcome = match outcome {
        Outcome::Done => Stored::Done(stored::Blank {}),
        Outcome::Created(ids) => {
            Stored::Created(stored::Names { names: ids.iter().map(ObjectId::to_string).collect() })
        }
        Outcome::Rotated(versions) => Stored::Rotated(encode_versions(versions)),
        Outcome::RolledBack(steps) => Stored::RolledBack(delivery::encode_rolled_back(steps)),
        Outcome::Refused(refusal) => Stored::Refused(encode_refusal(refusal)),
    };
    stored::Outcome { outcome: Some(outcome) }
}

pub(crate) fn decode_outcome(outcome: Option<stored::Outcome>) -> Result<Outcome, CodecError> {
    let outcome = required("outcome", outcome)?.outcome.ok_or(CodecError::UnknownAction)?;
    Ok(match outcome {
        Stored::Done(_) => Outcome::Done,
        Stored::Created(ids) => {
            let ids = ids.names.iter().map(|id| ObjectId::parse(id));
            Outcome::Created(ids.collect::<Result<_, _>>()?)
        }
        Stored::Rotated(rotated) => Outcome::Rotated(decode_versions(rotated)?),
        Stored::RolledBack(steps) => Outcome::RolledBack(delivery::decode_rolled_back(steps)?),
        Stored::Refused(refusal) => Outcome::Refused(decode_refusal(refusal)?),
    })
}

/// The on-disk number of each object kind.
const KINDS: [(ObjectKind, u32); 7] = [
    (ObjectKind::Secret, 0),
    (ObjectKind::Service, 1),
    (ObjectKind::Config, 2),
    (ObjectKind::Node, 3),
    (ObjectKind::Cluster, 4),
    (ObjectKind::Token, 5),
    (ObjectKind::Volume, 6),
];

fn encode_kind(kind: ObjectKind) -> u32 {
    variant_to_number(&KINDS, kind)
}

fn decode_kind(number: u32) -> Result<ObjectKind, CodecError> {
    variant_from_number("object kind", &KINDS, number)
}

/// Encodes the object that a refusal is about. Only `Refusal::Ambiguous` adds a number of matches.
fn encode_object(kind: ObjectKind, text: &str) -> stored::ObjectRefusal {
    stored::ObjectRefusal { kind: encode_kind(kind), text: text.to_owned(), matches: 0 }
}

/// Encodes the version that a refusal is about. Only `Refusal::VersionNeeded` adds a reason.
fn encode_version(
    kind: ObjectKind,
    name: &SecretName,
    version: impl ToString,
) -> stored::VersionRefusal {
    let name = name.to_string();
    let version = version.to_string();
    stored::VersionRefusal { kind: encode_kind(kind), name, version, reason: String::new() }
}

fn encode_refusal(refusal: &Refusal) -> stored::Refusal {
    let refusal = match refusal {
        Refusal::ClusterExists => StoredRefusal::ClusterExists(stored::Blank {}),
        Refusal::NoCluster => StoredRefusal::NoCluster(stored::Blank {}),
        Refusal::OutOfSequence => StoredRefusal::OutOfSequence(stored::Blank {}),
        Refusal::NoRename { name } => StoredRefusal::NoRename(name.clone()),
        Refusal::NoPreviousSpec { name } => StoredRefusal::NoPreviousSpec(name.clone()),
        Refusal::OldKey => StoredRefusal::OldKey(stored::Blank {}),
        Refusal::TokenChanges => StoredRefusal::TokenChanges(stored::Blank {}),
        Refusal::NumberTaken => StoredRefusal::NumberTaken(stored::Blank {}),
        Refusal::NameTaken { kind, name } => StoredRefusal::NameTaken(encode_object(*kind, name)),
        Refusal::NotFound { kind, reference } => {
            StoredRefusal::NotFound(encode_object(*kind, reference))
        }
        Refusal::Ambiguous { kind, reference, matches } => {
            let object = encode_object(*kind, reference);
            let matches = encode_size(*matches);
            StoredRefusal::Ambiguous(stored::ObjectRefusal { matches, ..object })
        }
        Refusal::AmbiguousNode { reference, nodes } => {
            let reference = reference.clone();
            let nodes = nodes.clone();
            StoredRefusal::AmbiguousNode(stored::AmbiguousNode { reference, nodes })
        }
        Refusal::RootOnly { what: operation } => StoredRefusal::RootOnly(operation.clone()),
        Refusal::InUse { kind, name, services } => encode_in_use(*kind, name, services, None),
        Refusal::BreaksGrants { kind, name, reason, services } => {
            encode_in_use(*kind, name, services, Some(reason.clone()))
        }
        Refusal::GrantedSecretsMissing { names } => {
            StoredRefusal::GrantedSecretsMissing(stored::Names { names: names.clone() })
        }
        Refusal::GrantedConfigsMissing { names } => {
            StoredRefusal::GrantedConfigsMissing(stored::Names { names: names.clone() })
        }
        Refusal::NoVersion { kind, name, version } => {
            StoredRefusal::NoVersion(encode_version(*kind, name, version))
        }
        Refusal::NoPrevious { kind, name } => StoredRefusal::NoPrevious(encode_named(*kind, name)),
        Refusal::VersionNeeded { kind, name, number, reason } => {
            let details = encode_version(*kind, name, number);
            let reason = reason.clone();
            StoredRefusal::VersionNeeded(stored::VersionRefusal { reason, ..details })
        }
        Refusal::VersionHeld { kind, name, number, holders, others } => {
            StoredRefusal::VersionHeld(stored::HeldRefusal {
                kind: encode_kind(*kind),
                name: name.to_string(),
                number: *number,
                holders: encode_holders(holders),
                others: *others,
            })
        }
        Refusal::TooManyLabels { kind, name } => {
            StoredRefusal::TooManyLabels(encode_named(*kind, name))
        }
        Refusal::NamedTwice { kind, name } => StoredRefusal::NamedTwice(encode_named(*kind, name)),
        Refusal::LastManager => StoredRefusal::LastManager(stored::Blank {}),
        Refusal::NodeIsManager { id } => StoredRefusal::NodeIsManager(id.to_string()),
        Refusal::NodeIsNotDown { id } => StoredRefusal::NodeIsNotDown(id.to_string()),
        Refusal::TooManyNodes { max } => StoredRefusal::TooManyNodes(encode_size(*max)),
        Refusal::DemotionInProgress { id } => StoredRefusal::DemotionInProgress(id.to_string()),
        Refusal::QuorumLoss => StoredRefusal::QuorumLoss(stored::Blank {}),
        Refusal::NoLabel { key } => StoredRefusal::NoLabel(key.clone()),
        Refusal::RoleChanged { id } => StoredRefusal::RoleChanged(id.to_string()),
        Refusal::KeyTaken => StoredRefusal::KeyTaken(stored::Blank {}),
        Refusal::TokenInvalid { id, status } => {
            StoredRefusal::TokenInvalid(token::encode_refusal(*id, *status))
        }
        Refusal::TooManyTokens { max } => StoredRefusal::TooManyTokens(encode_size(*max)),
        Refusal::NodeIsEngine { id } => StoredRefusal::NodeIsEngine(id.to_string()),
        Refusal::KeyRetired { id } => StoredRefusal::KeyRetired(id.to_string()),
        Refusal::Root(refusal) => StoredRefusal::Root(root::encode_refusal(*refusal)),
        Refusal::Access(refusal) => StoredRefusal::Access(access::encode_refusal(refusal)),
    };
    stored::Refusal { refusal: Some(refusal) }
}

/// Encodes `Refusal::BreaksGrants` if there is a reason, and `Refusal::InUse` otherwise.
fn encode_in_use(
    kind: ObjectKind,
    name: &SecretName,
    services: &[String],
    reason: Option<String>,
) -> StoredRefusal {
    let kind = encode_kind(kind);
    let name = name.to_string();
    let services = services.to_vec();
    StoredRefusal::InUse(stored::InUse { kind, name, services, reason })
}

fn decode_in_use(in_use: stored::InUse) -> Result<Refusal, CodecError> {
    let kind = decode_kind(in_use.kind)?;
    let name = SecretName::parse_stored(&in_use.name)?;
    Ok(match in_use.reason {
        Some(reason) => Refusal::BreaksGrants { kind, name, reason, services: in_use.services },
        None => Refusal::InUse { kind, name, services: in_use.services },
    })
}

/// Encodes a refusal that names an object but none of its versions.
fn encode_named(kind: ObjectKind, name: &SecretName) -> stored::VersionRefusal {
    encode_version(kind, name, "")
}

fn encode_size(size: usize) -> u64 {
    u64::try_from(size).expect("sizes fit in 64 bits")
}

fn decode_size(field: &'static str, stored: u64) -> Result<usize, CodecError> {
    usize::try_from(stored).map_err(|_| CodecError::Range { field })
}

fn encode_holders(holders: &[HolderName]) -> Vec<stored::HolderName> {
    let convert = |holder: &HolderName| stored::HolderName {
        service: holder.service.clone(),
        tasks: holder.tasks,
    };
    holders.iter().map(convert).collect()
}

fn decode_held(details: stored::HeldRefusal) -> Result<Refusal, CodecError> {
    let convert = |stored::HolderName { service, tasks }| HolderName { service, tasks };
    Ok(Refusal::VersionHeld {
        kind: decode_kind(details.kind)?,
        name: SecretName::parse_stored(&details.name)?,
        number: details.number,
        holders: details.holders.into_iter().map(convert).collect(),
        others: details.others,
    })
}

fn decode_version_needed(details: stored::VersionRefusal) -> Result<Refusal, CodecError> {
    Ok(Refusal::VersionNeeded {
        kind: decode_kind(details.kind)?,
        name: SecretName::parse_stored(&details.name)?,
        number: details.version.parse().map_err(|_| CodecError::Range { field: "version" })?,
        reason: details.reason,
    })
}

fn decode_refusal(refusal: stored::Refusal) -> Result<Refusal, CodecError> {
    Ok(match refusal.refusal.ok_or(CodecError::UnknownAction)? {
        StoredRefusal::ClusterExists(_) => Refusal::ClusterExists,
        StoredRefusal::NoCluster(_) => Refusal::NoCluster,
        StoredRefusal::OutOfSequence(_) => Refusal::OutOfSequence,
        StoredRefusal::OldKey(_) => Refusal::OldKey,
        StoredRefusal::NoRename(name) => Refusal::NoRename { name },
        StoredRefusal::NoPreviousSpec(name) => Refusal::NoPreviousSpec { name },
        StoredRefusal::TokenChanges(_) => Refusal::TokenChanges,
        StoredRefusal::NumberTaken(_) => Refusal::NumberTaken,
        StoredRefusal::NameTaken(object) => {
            Refusal::NameTaken { kind: decode_kind(object.kind)?, name: object.text }
        }
        StoredRefusal::NotFound(object) => {
            Refusal::NotFound { kind: decode_kind(object.kind)?, reference: object.text }
        }
        StoredRefusal::Ambiguous(object) => Refusal::Ambiguous {
            kind: decode_kind(object.kind)?,
            reference: object.text,
            matches: decode_size("matches", object.matches)?,
        },
        StoredRefusal::AmbiguousNode(stored::AmbiguousNode { reference, nodes }) => {
            Refusal::AmbiguousNode { reference, nodes }
        }
        StoredRefusal::RootOnly(operation) => Refusal::RootOnly { what: operation },
        StoredRefusal::InUse(in_use) => decode_in_use(in_use)?,
        StoredRefusal::GrantedSecretsMissing(missing) => {
            Refusal::GrantedSecretsMissing { names: missing.names }
        }
        StoredRefusal::GrantedConfigsMissing(missing) => {
            Refusal::GrantedConfigsMissing { names: missing.names }
        }
        StoredRefusal::NoVersion(details) => Refusal::NoVersion {
            kind: decode_kind(details.kind)?,
            name: SecretName::parse_stored(&details.name)?,
            version: VersionRef::parse(&details.version)?,
        },
        StoredRefusal::NoPrevious(details) => Refusal::NoPrevious {
            kind: decode_kind(details.kind)?,
            name: SecretName::parse_stored(&details.name)?,
        },
        StoredRefusal::VersionNeeded(details) => decode_version_needed(details)?,
        StoredRefusal::VersionHeld(details) => decode_held(details)?,
        StoredRefusal::TooManyLabels(details) => Refusal::TooManyLabels {
            kind: decode_kind(details.kind)?,
            name: SecretName::parse_stored(&details.name)?,
        },
        StoredRefusal::NamedTwice(details) => Refusal::NamedTwice {
            kind: decode_kind(details.kind)?,
            name: SecretName::parse_stored(&details.name)?,
        },
        StoredRefusal::LastManager(_) => Refusal::LastManager,
        StoredRefusal::NodeIsManager(id) => Refusal::NodeIsManager { id: NodeId::parse(&id)? },
        StoredRefusal::NodeIsNotDown(id) => Refusal::NodeIsNotDown { id: NodeId::parse(&id)? },
        StoredRefusal::TooManyNodes(max) => {
            Refusal::TooManyNodes { max: decode_size("nodes", max)? }
        }
        StoredRefusal::DemotionInProgress(id) => {
            Refusal::DemotionInProgress { id: NodeId::parse(&id)? }
        }
        StoredRefusal::QuorumLoss(_) => Refusal::QuorumLoss,
        StoredRefusal::NoLabel(key) => Refusal::NoLabel { key },
        StoredRefusal::RoleChanged(id) => Refusal::RoleChanged { id: NodeId::parse(&id)? },
        StoredRefusal::KeyTaken(_) => Refusal::KeyTaken,
        StoredRefusal::TokenInvalid(details) => Refusal::TokenInvalid {
            id: TokenId::parse(&details.id)?,
            status: token::decode_token_status(details.status)?,
        },
        StoredRefusal::TooManyTokens(max) => {
            Refusal::TooManyTokens { max: decode_size("tokens", max)? }
        }
        StoredRefusal::NodeIsEngine(id) => Refusal::NodeIsEngine { id: NodeId::parse(&id)? },
        StoredRefusal::KeyRetired(id) => Refusal::KeyRetired { id: NodeId::parse(&id)? },
        StoredRefusal::Root(number) => root::decode_refusal(number)?,
        StoredRefusal::Access(refusal) => access::decode_refusal(refusal)?.into(),
    })
}
