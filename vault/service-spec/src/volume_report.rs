//! Encodes what a node reports about its volumes and the versions that they hold. Workers send
//! these reports to the leader, and the Raft log stores them.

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
    encode_report(report).encode_to_vec()
}

/// Decodes a volume report received from a worker.
pub fn decode_volume_report(bytes: &[u8]) -> Result<VolumeReport, MessageError> {
    decode_report(bound::decode_stored(bytes)?)
}

pub fn encode_report(report: &VolumeReport) -> stored::VolumeReport {
    let consumer_to = |consumer: &Consumer| stored::Consumer {
        is_unit: consumer.kind == HolderKind::Unit,
        name: consumer.name.clone(),
        held: encode_held(&consumer.held),
        on_rotation: (0..)
            .zip(REACTIONS)
            .find(|(_, reaction)| *reaction == consumer.on_rotation)
            .map_or(0, |pair| pair.0),
    };
    let volume_to = |usage: &VolumeUse| stored::VolumeUse {
        volume: usage.volume.clone(),
        is_truncated: usage.is_truncated,
        shown: encode_held(&usage.shown),
        consumers: usage.consumers.iter().map(consumer_to).collect(),
        restart: match &usage.restart {
            Restart::Idle => None,
            Restart::Wanted => Some(StoredRestart::Wanted(stored::Blank {})),
            Restart::Granted => Some(StoredRestart::Granted(stored::Blank {})),
            Restart::Failed(reason) => Some(StoredRestart::Failed(reason.clone())),
        },
    };
    stored::VolumeReport {
        serves_docker: report.serves_docker,
        needs_driver: report.needs_driver,
        newer_files: report.newer_files.clone(),
        tasks_unaudited: report.tasks_unaudited,
        volumes_unaudited: report.volumes_unaudited,
        blind_spot: report.blind_spot.clone(),
        volumes: report.volumes.iter().map(volume_to).collect(),
    }
}

pub fn decode_report(report: stored::VolumeReport) -> Result<VolumeReport, MessageError> {
    Ok(VolumeReport {
        serves_docker: report.serves_docker,
        needs_driver: report.needs_driver,
        newer_files: report.newer_files.clone(),
        tasks_unaudited: report.tasks_unaudited,
        volumes_unaudited: report.volumes_unaudited,
        blind_spot: report.blind_spot,
        volumes: report.volumes.into_iter().map(decode_use).collect::<Result<_, _>>()?,
    })
}

pub fn encode_held(versions: &[HeldVersion]) -> Vec<stored::Held> {
    let to_message = |version: &HeldVersion| stored::Held {
        object: version.object.to_string(),
        version: version.version,
        is_standby: version.is_standby,
    };
    versions.iter().map(to_message).collect()
}

pub fn decode_held(versions: Vec<stored::Held>) -> Result<Vec<HeldVersion>, MessageError> {
    let from_message = |message: stored::Held| {
        let stored::Held { object, version, is_standby } = message;
        Ok(HeldVersion { object: ObjectId::parse(&object)?, version, is_standby })
    };
    versions.into_iter().map(from_message).collect()
}

fn decode_use(usage: stored::VolumeUse) -> Result<VolumeUse, MessageError> {
    Ok(VolumeUse {
        volume: usage.volume,
        is_truncated: usage.is_truncated,
        shown: decode_held(usage.shown)?,
        consumers: usage.consumers.into_iter().map(decode_consumer).collect::<Result<_, _>>()?,
        restart: match usage.restart {
            None => Restart::Idle,
            Some(StoredRestart::Wanted(_)) => Restart::Wanted,
            Some(StoredRestart::Granted(_)) => Restart::Granted,
            Some(StoredRestart::Failed(reason)) => Restart::Failed(reason),
        },
    })
}

fn decode_consumer(consumer: stored::Consumer) -> Result<Consumer, MessageError> {
    let on_rotation = (0..).zip(REACTIONS).find(|(number, _)| *number == consumer.on_rotation);
    Ok(Consumer {
        kind: if consumer.is_unit { HolderKind::Unit } else { HolderKind::Container },
        name: consumer.name,
        held: decode_held(consumer.held)?,
        on_rotation: on_rotation.ok_or(MessageError::Range { field: "on_rotation" })?.1,
    })
}
