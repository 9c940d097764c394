//! Encodes what a node reports about its volumes and the versions that they hold. Workers send these
//! reports to the leader, and the Raft log stores them.

use coffer_core::id::ObjectId;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{
    Consumer, HolderKind, OnRotation, Restart, VolumeReport, VolumeUse,
};
use coffer_proto::stored::volume_use::Restart as StoredRestart;
use coffer_proto::{bound, stored};
use prost::Message as _;

use crate::message_error::MessageError;

/// Each variant is stored as its index in this list.
const REACTIONS: [OnRotation; 3] = [OnRotation::Nothing, OnRotation::Signal, OnRotation::Restart];

/// Encodes a volume report that a worker sends to the leader.
pub fn encode_volume_report(report: &VolumeReport) -> Vec<u8> {
    report_to(report).encode_to_vec()
}

/// Decodes a volume report received from a worker.
pub fn decode_volume_report(bytes: &[u8]) -> Result<VolumeReport, MessageError> {
    report_from(bound::decode_stored(bytes)?)
}

pub fn report_to(report: &VolumeReport) -> stored::VolumeReport {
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

pub fn report_from(report: stored::VolumeReport) -> Result<VolumeReport, MessageError> {
    Ok(VolumeReport {
        serves_docker: report.serves_docker,
        tasks_unaudited: report.tasks_unaudited,
        volumes_unaudited: report.volumes_unaudited,
        blind_spot: report.blind_spot,
        volumes: report.volumes.into_iter().map(use_from).collect::<Result<_, _>>()?,
    })
}

pub fn held_to(held: &[HeldVersion]) -> Vec<stored::Held> {
    let one = |held: &HeldVersion| stored::Held {
        object: held.object.to_string(),
        version: held.version,
        is_standby: held.is_standby,
    };
    held.iter().map(one).collect()
}

pub fn held_from(held: Vec<stored::Held>) -> Result<Vec<HeldVersion>, MessageError> {
    let one = |held: stored::Held| {
        let stored::Held { object, version, is_standby } = held;
        Ok(HeldVersion { object: ObjectId::parse(&object)?, version, is_standby })
    };
    held.into_iter().map(one).collect()
}

fn use_from(one: stored::VolumeUse) -> Result<VolumeUse, MessageError> {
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

fn consumer_from(one: stored::Consumer) -> Result<Consumer, MessageError> {
    let on_rotation = (0..).zip(REACTIONS).find(|(number, _)| *number == one.on_rotation);
    Ok(Consumer {
        kind: if one.is_unit { HolderKind::Unit } else { HolderKind::Container },
        name: one.name,
        held: held_from(one.held)?,
        on_rotation: on_rotation.ok_or(MessageError::Range { field: "on_rotation" })?.1,
    })
}
