//! Encoding of canaries, rollbacks, and the nodes' reports about which containers and systemd units
//! use their volumes.

use coffer_core::id::{NodeId, ObjectId};
use coffer_core::secret::canary::{CanaryOutcome, CanaryResult, Decision, Failure};
use coffer_core::service::volume::{
    Consumer, HolderKind, OnRotation, Restart, VolumeReport, VolumeUse,
};
use coffer_core::state::command::RolledBack;
use coffer_core::time::Timestamp;
use coffer_proto::stored::canary_outcome::Result as StoredResult;
use coffer_proto::stored::volume_use::Restart as StoredRestart;
use coffer_proto::{bound, stored};
use prost::Message as _;

use super::common::{class_from, class_to, held_from, held_to, versions_from, versions_to};
use super::{CodecError, needed};

/// Each variant is stored as its index in this list.
const REACTIONS: [OnRotation; 3] = [OnRotation::Nothing, OnRotation::Signal, OnRotation::Restart];

pub(super) fn decision_to(decision: &Decision) -> stored::EndCanary {
    stored::EndCanary {
        class: class_to(decision.class),
        targets: Some(versions_to(&decision.targets)),
        failure: decision.failure.as_ref().map(failure_to),
    }
}

pub(super) fn decision_from(end: stored::EndCanary) -> Result<Box<Decision>, CodecError> {
    Ok(Box::new(Decision {
        class: class_from(end.class)?,
        targets: versions_from(needed("targets", end.targets)?)?,
        failure: end.failure.map(failure_from),
    }))
}

pub(super) fn failure_to(Failure { service, reason }: &Failure) -> stored::CanaryFailure {
    stored::CanaryFailure { service: service.clone(), reason: reason.clone() }
}

pub(super) fn failure_from(
    stored::CanaryFailure { service, reason }: stored::CanaryFailure,
) -> Failure {
    Failure { service, reason }
}

pub(super) fn canary_to(id: ObjectId, outcome: &CanaryOutcome) -> stored::CanaryOutcome {
    stored::CanaryOutcome {
        id: id.to_string(),
        version: outcome.version,
        started_at: outcome.started_at.nanos(),
        ended_at: outcome.ended_at.nanos(),
        result: Some(match &outcome.result {
            CanaryResult::Passed => StoredResult::Passed(stored::Blank {}),
            CanaryResult::Failed(failure) => StoredResult::Failed(failure_to(failure)),
            CanaryResult::Aborted => StoredResult::Aborted(stored::Blank {}),
        }),
    }
}

pub(super) fn canary_from(
    one: stored::CanaryOutcome,
) -> Result<(ObjectId, CanaryOutcome), CodecError> {
    let result = match needed("result", one.result)? {
        StoredResult::Passed(_) => CanaryResult::Passed,
        StoredResult::Failed(failure) => CanaryResult::Failed(failure_from(failure)),
        StoredResult::Aborted(_) => CanaryResult::Aborted,
    };
    let [started_at, ended_at] = [one.started_at, one.ended_at].map(Timestamp::from_nanos);
    Ok((
        ObjectId::parse(&one.id)?,
        CanaryOutcome { version: one.version, started_at, ended_at, result },
    ))
}

pub(super) fn rolled_back_to(steps: &[RolledBack]) -> stored::RolledBack {
    let step = |&RolledBack { id, from, to, was_canary }| stored::RolledBackOne {
        id: id.to_string(),
        from,
        to,
        was_canary,
    };
    stored::RolledBack { steps: steps.iter().map(step).collect() }
}

pub(super) fn rolled_back_from(all: stored::RolledBack) -> Result<Vec<RolledBack>, CodecError> {
    let step = |stored::RolledBackOne { id, from, to, was_canary }| {
        Ok(RolledBack { id: ObjectId::parse(&id)?, from, to, was_canary })
    };
    all.steps.into_iter().map(step).collect()
}

/// Encodes a volume report that a worker sends to the leader.
pub fn encode_volume_report(report: &VolumeReport) -> Vec<u8> {
    report_to(report).encode_to_vec()
}

/// Decodes a volume report received from a worker.
pub fn decode_volume_report(bytes: &[u8]) -> Result<VolumeReport, CodecError> {
    report_from(bound::decode_stored(bytes)?)
}

pub(super) fn volumes_to(node: NodeId, report: &VolumeReport) -> stored::NodeVolumes {
    stored::NodeVolumes { node: node.to_string(), report: Some(report_to(report)) }
}

pub(super) fn volumes_from(one: stored::NodeVolumes) -> Result<(NodeId, VolumeReport), CodecError> {
    Ok((NodeId::parse(&one.node)?, report_from(needed("report", one.report)?)?))
}

fn report_to(report: &VolumeReport) -> stored::VolumeReport {
    let consumer = |one: &Consumer| stored::Consumer {
        is_unit: one.kind == HolderKind::Unit,
        name: one.name.clone(),
        held: held_to(&one.held),
        on_rotation: (0..)
            .zip(REACTIONS)
            .find(|(_, it)| *it == one.on_rotation)
            .map_or(0, |it| it.0),
    };
    let volume = |one: &VolumeUse| stored::VolumeUse {
        volume: one.volume.clone(),
        shown: held_to(&one.shown),
        consumers: one.consumers.iter().map(consumer).collect(),
        restart: match &one.restart {
            Restart::Idle => None,
            Restart::Wanted => Some(StoredRestart::Wanted(stored::Blank {})),
            Restart::Granted => Some(StoredRestart::Granted(stored::Blank {})),
            Restart::Failed(reason) => Some(StoredRestart::Failed(reason.clone())),
        },
    };
    stored::VolumeReport {
        serves_docker: report.serves_docker,
        tasks_unaudited: report.tasks_unaudited,
        volumes_unaudited: report.volumes_unaudited,
        blind_spot: report.blind_spot.clone(),
        volumes: report.volumes.iter().map(volume).collect(),
    }
}

fn report_from(report: stored::VolumeReport) -> Result<VolumeReport, CodecError> {
    Ok(VolumeReport {
        serves_docker: report.serves_docker,
        tasks_unaudited: report.tasks_unaudited,
        volumes_unaudited: report.volumes_unaudited,
        blind_spot: report.blind_spot,
        volumes: report.volumes.into_iter().map(use_from).collect::<Result<_, _>>()?,
    })
}

fn use_from(one: stored::VolumeUse) -> Result<VolumeUse, CodecError> {
    Ok(VolumeUse {
        volume: one.volume,
        shown: held_from(one.shown)?,
        consumers: one.consumers.into_iter().map(consumer_from).collect::<Result<_, _>>()?,
        restart: match one.restart {
            None => Restart::Idle,
            Some(StoredRestart::Wanted(_)) => Restart::Wanted,
            Some(StoredRestart::Granted(_)) => Restart::Granted,
            Some(StoredRestart::Failed(reason)) => Restart::Failed(reason),
        },
    })
}

fn consumer_from(one: stored::Consumer) -> Result<Consumer, CodecError> {
    let on_rotation = (0..).zip(REACTIONS).find(|(number, _)| *number == one.on_rotation);
    Ok(Consumer {
        kind: if one.is_unit { HolderKind::Unit } else { HolderKind::Container },
        name: one.name,
        held: held_from(one.held)?,
        on_rotation: on_rotation.ok_or(CodecError::Range { field: "on_rotation" })?.1,
    })
}
