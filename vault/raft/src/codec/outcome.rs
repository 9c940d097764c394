//! Encoding of the cached results of commands: outcomes and refusals.

use coffer_core::id::{NodeId, ObjectId, TokenId};
use coffer_core::name::SecretName;
use coffer_core::secret::VersionRef;
use coffer_core::state::command::{HolderName, ObjectKind, Outcome, Refusal};
use coffer_proto::stored;
use coffer_proto::stored::outcome::Outcome as Stored;
use coffer_proto::stored::refusal::Refusal as StoredRefusal;

use super::common::{versions_from, versions_to};
use super::{CodecError, access, delivery, required, root, token};

pub(crate) fn outcome_to(outcome: &Outcome) -> stored::Outcome {
    let outcome = match outcome {
        Outcome::Done => Stored::Done(stored::Blank {}),
        Outcome::Created(ids) => {
            Stored::Created(stored::Names { names: ids.iter().map(ObjectId::to_string).collect() })
        }
        Outcome::Rotated(versions) => Stored::Rotated(versions_to(versions)),
        Outcome::RolledBack(steps) => Stored::RolledBack(delivery::rolled_back_to(steps)),
        Outcome::Refused(refusal) => Stored::Refused(refusal_to(refusal)),
    };
    stored::Outcome { outcome: Some(outcome) }
}

pub(crate) fn outcome_from(outcome: Option<stored::Outcome>) -> Result<Outcome, CodecError> {
    let outcome = required("outcome", outcome)?.outcome.ok_or(CodecError::UnknownAction)?;
    Ok(match outcome {
        Stored::Done(_) => Outcome::Done,
        Stored::Created(ids) => {
            let ids = ids.names.iter().map(|id| ObjectId::parse(id));
            Outcome::Created(ids.collect::<Result<_, _>>()?)
        }
        Stored::Rotated(rotated) => Outcome::Rotated(versions_from(rotated)?),
        Stored::RolledBack(steps) => Outcome::RolledBack(delivery::rolled_back_from(steps)?),
        Stored::Refused(refusal) => Outcome::Refused(refusal_from(refusal)?),
    })
}

/// The on-disk number of each object kind.
const KINDS: [(ObjectKind, u32); 6] = [
    (ObjectKind::Secret, 0),
    (ObjectKind::Service, 1),
    (ObjectKind::Config, 2),
    (ObjectKind::Node, 3),
    (ObjectKind::Cluster, 4),
    (ObjectKind::Token, 5),
];

fn kind_to(kind: ObjectKind) -> u32 {
    let row = KINDS.into_iter().find(|(candidate, _)| *candidate == kind);
    row.expect("every kind has a number").1
}

fn kind_from(number: u32) -> Result<ObjectKind, CodecError> {
    let row = KINDS.into_iter().find(|(_, candidate)| *candidate == number);
    row.map(|(kind, _)| kind).ok_or(CodecError::Range { field: "object kind" })
}

fn object_to(kind: ObjectKind, text: &str, matches: usize) -> stored::ObjectRefusal {
    let matches = u64::try_from(matches).expect("sizes fit in 64 bits");
    stored::ObjectRefusal { kind: kind_to(kind), text: text.to_owned(), matches }
}

fn version_to(
    kind: ObjectKind,
    name: &SecretName,
    version: impl ToString,
    reason: &str,
) -> stored::VersionRefusal {
    let name = name.to_string();
    let version = version.to_string();
    stored::VersionRefusal { kind: kind_to(kind), name, version, reason: reason.to_owned() }
}

fn refusal_to(refusal: &Refusal) -> stored::Refusal {
    let refusal = match refusal {
        Refusal::ClusterExists => StoredRefusal::ClusterExists(stored::Blank {}),
        Refusal::NoCluster => StoredRefusal::NoCluster(stored::Blank {}),
        Refusal::OutOfSequence => StoredRefusal::OutOfSequence(stored::Blank {}),
        Refusal::NoRename { name } => StoredRefusal::NoRename(name.clone()),
        Refusal::NoPreviousSpec { name } => StoredRefusal::NoPreviousSpec(name.clone()),
        Refusal::OldKey => StoredRefusal::OldKey(stored::Blank {}),
        Refusal::TokenChanges => StoredRefusal::TokenChanges(stored::Blank {}),
        Refusal::NumberTaken => StoredRefusal::NumberTaken(stored::Blank {}),
        Refusal::NameTaken { kind, name } => StoredRefusal::NameTaken(object_to(*kind, name, 0)),
        Refusal::NotFound { kind, reference } => {
            StoredRefusal::NotFound(object_to(*kind, reference, 0))
        }
        Refusal::Ambiguous { kind, reference, matches } => {
            StoredRefusal::Ambiguous(object_to(*kind, reference, *matches))
        }
        Refusal::AmbiguousNode { reference, nodes } => {
            let reference = reference.clone();
            let nodes = nodes.clone();
            StoredRefusal::AmbiguousNode(stored::AmbiguousNode { reference, nodes })
        }
        Refusal::RootOnly { what: operation } => StoredRefusal::RootOnly(operation.clone()),
        Refusal::InUse { kind, name, services } => in_use_to(*kind, name, services, None),
        Refusal::BreaksGrants { kind, name, reason, services } => {
            in_use_to(*kind, name, services, Some(reason.clone()))
        }
        Refusal::GrantedSecretsMissing { names } => {
            StoredRefusal::GrantedSecretsMissing(stored::Names { names: names.clone() })
        }
        Refusal::GrantedConfigsMissing { names } => {
            StoredRefusal::GrantedConfigsMissing(stored::Names { names: names.clone() })
        }
        Refusal::NoVersion { kind, name, version } => {
            StoredRefusal::NoVersion(version_to(*kind, name, version, ""))
        }
        Refusal::NoPrevious { kind, name } => StoredRefusal::NoPrevious(named_to(*kind, name)),
        Refusal::VersionNeeded { kind, name, number, reason } => {
            StoredRefusal::VersionNeeded(version_to(*kind, name, number, reason))
        }
        Refusal::VersionHeld { kind, name, number, holders, others } => {
            let kind = kind_to(*kind);
            let name = name.to_string();
            let number = *number;
            let others = *others;
            let holders = holders_to(holders);
            StoredRefusal::VersionHeld(stored::HeldRefusal { kind, name, number, holders, others })
        }
        Refusal::TooManyLabels { kind, name } => {
            StoredRefusal::TooManyLabels(named_to(*kind, name))
        }
        Refusal::NamedTwice { kind, name } => StoredRefusal::NamedTwice(named_to(*kind, name)),
        Refusal::LastManager => StoredRefusal::LastManager(stored::Blank {}),
        Refusal::NodeIsManager { id } => StoredRefusal::NodeIsManager(id.to_string()),
        Refusal::NodeIsNotDown { id } => StoredRefusal::NodeIsNotDown(id.to_string()),
        Refusal::TooManyNodes { max } => StoredRefusal::TooManyNodes(size_to(*max)),
        Refusal::DemotionInProgress { id } => StoredRefusal::DemotionInProgress(id.to_string()),
        Refusal::QuorumLoss => StoredRefusal::QuorumLoss(stored::Blank {}),
        Refusal::NoLabel { key } => StoredRefusal::NoLabel(key.clone()),
        Refusal::RoleChanged { id } => StoredRefusal::RoleChanged(id.to_string()),
        Refusal::KeyTaken => StoredRefusal::KeyTaken(stored::Blank {}),
        Refusal::TokenInvalid { id, status } => {
            StoredRefusal::TokenInvalid(token::refusal_to(*id, *status))
        }
        Refusal::TooManyTokens { max } => StoredRefusal::TooManyTokens(size_to(*max)),
        Refusal::NodeIsEngine { id } => StoredRefusal::NodeIsEngine(id.to_string()),
        Refusal::KeyRetired { id } => StoredRefusal::KeyRetired(id.to_string()),
        Refusal::Root(refusal) => StoredRefusal::Root(root::refusal_to(*refusal)),
        Refusal::Access(refusal) => StoredRefusal::Access(access::refusal_to(refusal)),
    };
    stored::Refusal { refusal: Some(refusal) }
}

fn in_use_to(
    kind: ObjectKind,
    name: &SecretName,
    services: &[String],
    reason: Option<String>,
) -> StoredRefusal {
    let kind = kind_to(kind);
    let name = name.to_string();
    let services = services.to_vec();
    StoredRefusal::InUse(stored::InUse { kind, name, services, reason })
}

fn in_use_from(in_use: stored::InUse) -> Result<Refusal, CodecError> {
    let kind = kind_from(in_use.kind)?;
    let name = SecretName::parse_stored(&in_use.name)?;
    Ok(match in_use.reason {
        Some(reason) => Refusal::BreaksGrants { kind, name, reason, services: in_use.services },
        None => Refusal::InUse { kind, name, services: in_use.services },
    })
}

fn named_to(kind: ObjectKind, name: &SecretName) -> stored::VersionRefusal {
    version_to(kind, name, "", "")
}

fn size_to(size: usize) -> u64 {
    u64::try_from(size).expect("sizes fit in 64 bits")
}

fn size_from(field: &'static str, stored: u64) -> Result<usize, CodecError> {
    usize::try_from(stored).map_err(|_| CodecError::Range { field })
}

fn holders_to(holders: &[HolderName]) -> Vec<stored::HolderName> {
    let convert = |holder: &HolderName| stored::HolderName {
        service: holder.service.clone(),
        tasks: holder.tasks,
    };
    holders.iter().map(convert).collect()
}

fn held_from(details: stored::HeldRefusal) -> Result<Refusal, CodecError> {
    let convert = |holder: stored::HolderName| {
        let stored::HolderName { service, tasks } = holder;
        HolderName { service, tasks }
    };
    Ok(Refusal::VersionHeld {
        kind: kind_from(details.kind)?,
        name: SecretName::parse_stored(&details.name)?,
        number: details.number,
        holders: details.holders.into_iter().map(convert).collect(),
        others: details.others,
    })
}

fn version_needed_from(details: stored::VersionRefusal) -> Result<Refusal, CodecError> {
    Ok(Refusal::VersionNeeded {
        kind: kind_from(details.kind)?,
        name: SecretName::parse_stored(&details.name)?,
        number: details.version.parse().map_err(|_| CodecError::Range { field: "version" })?,
        reason: details.reason,
    })
}

fn ambiguous_node_from(details: stored::AmbiguousNode) -> Refusal {
    let stored::AmbiguousNode { reference, nodes } = details;
    Refusal::AmbiguousNode { reference, nodes }
}

fn refusal_from(refusal: stored::Refusal) -> Result<Refusal, CodecError> {
    let parse_name = SecretName::parse;
    let parse_node = NodeId::parse;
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
            Refusal::NameTaken { kind: kind_from(object.kind)?, name: object.text }
        }
        StoredRefusal::NotFound(object) => {
            Refusal::NotFound { kind: kind_from(object.kind)?, reference: object.text }
        }
        StoredRefusal::Ambiguous(object) => Refusal::Ambiguous {
            kind: kind_from(object.kind)?,
            reference: object.text,
            matches: size_from("matches", object.matches)?,
        },
        StoredRefusal::AmbiguousNode(details) => ambiguous_node_from(details),
        StoredRefusal::RootOnly(operation) => Refusal::RootOnly { what: operation },
        StoredRefusal::InUse(in_use) => in_use_from(in_use)?,
        StoredRefusal::GrantedSecretsMissing(missing) => {
            Refusal::GrantedSecretsMissing { names: missing.names }
        }
        StoredRefusal::GrantedConfigsMissing(missing) => {
            Refusal::GrantedConfigsMissing { names: missing.names }
        }
        StoredRefusal::NoVersion(details) => Refusal::NoVersion {
            kind: kind_from(details.kind)?,
            name: parse_name(&details.name)?,
            version: VersionRef::parse(&details.version)?,
        },
        StoredRefusal::NoPrevious(details) => {
            Refusal::NoPrevious { kind: kind_from(details.kind)?, name: parse_name(&details.name)? }
        }
        StoredRefusal::VersionNeeded(details) => version_needed_from(details)?,
        StoredRefusal::VersionHeld(details) => held_from(details)?,
        StoredRefusal::TooManyLabels(details) => Refusal::TooManyLabels {
            kind: kind_from(details.kind)?,
            name: parse_name(&details.name)?,
        },
        StoredRefusal::NamedTwice(details) => {
            Refusal::NamedTwice { kind: kind_from(details.kind)?, name: parse_name(&details.name)? }
        }
        StoredRefusal::LastManager(_) => Refusal::LastManager,
        StoredRefusal::NodeIsManager(id) => Refusal::NodeIsManager { id: parse_node(&id)? },
        StoredRefusal::NodeIsNotDown(id) => Refusal::NodeIsNotDown { id: parse_node(&id)? },
        StoredRefusal::TooManyNodes(max) => Refusal::TooManyNodes { max: size_from("nodes", max)? },
        StoredRefusal::DemotionInProgress(id) => {
            Refusal::DemotionInProgress { id: parse_node(&id)? }
        }
        StoredRefusal::QuorumLoss(_) => Refusal::QuorumLoss,
        StoredRefusal::NoLabel(key) => Refusal::NoLabel { key },
        StoredRefusal::RoleChanged(id) => Refusal::RoleChanged { id: parse_node(&id)? },
        StoredRefusal::KeyTaken(_) => Refusal::KeyTaken,
        StoredRefusal::TokenInvalid(details) => Refusal::TokenInvalid {
            id: TokenId::parse(&details.id)?,
            status: token::token_status_from(details.status)?,
        },
        StoredRefusal::TooManyTokens(max) => {
            Refusal::TooManyTokens { max: size_from("tokens", max)? }
        }
        StoredRefusal::NodeIsEngine(id) => Refusal::NodeIsEngine { id: parse_node(&id)? },
        StoredRefusal::KeyRetired(id) => Refusal::KeyRetired { id: parse_node(&id)? },
        StoredRefusal::Root(number) => root::refusal_from(number)?,
        StoredRefusal::Access(refusal) => access::refusal_from(refusal)?.into(),
    })
}
