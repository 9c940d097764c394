//! Encodes what a node reports about its volumes and the versions that they hold. Workers send
//! these reports to the leader, and the Raft log stores them.

use coffer_core::id::{ObjectId, TaskId};
use coffer_core::service::holder::HolderReport;
use coffer_core::service::task::HeldVersion;
use coffer_core::service::volume::{
    HolderFailure, HolderKind, OnRotation, Proof, ReportedHolder, Restart, VolumeReport, VolumeUse,
};
use coffer_proto::stored::volume_use::Restart as StoredRestart;
use coffer_proto::{bound, stored};
use prost::Message as _;

use crate::message::{variant_from_number, variant_to_number};
use crate::message_error::MessageError;

/// Each variant is stored as its index in this list.
const REACTIONS: [OnRotation; 3] = [OnRotation::Nothing, OnRotation::Signal, OnRotation::Restart];

/// Encodes a report that a worker sends to the leader.
pub fn holder_report_to_bytes(report: &HolderReport) -> Vec<u8> {
    encode_holder_report(report).encode_to_vec()
}

/// Decodes a report received from a worker.
pub fn holder_report_from_bytes(bytes: &[u8]) -> Result<HolderReport, MessageError> {
    decode_holder_report(bound::decode_stored(bytes)?)
}

pub fn encode_holder_report(report: &HolderReport) -> stored::HolderReport {
    match report {
        HolderReport::Volumes(report) => {
            stored::HolderReport { volumes: Some(encode_report(report)), tasks: Vec::new() }
        }
        HolderReport::Tasks(tasks) => {
            let tasks = tasks.iter().map(|(task, opened)| stored::TaskOpens {
                task: task.to_string(),
                opened: encode_held(opened),
            });
            stored::HolderReport { volumes: None, tasks: tasks.collect() }
        }
    }
}

pub fn decode_holder_report(report: stored::HolderReport) -> Result<HolderReport, MessageError> {
    if let Some(volumes) = report.volumes {
        return decode_report(volumes).map(HolderReport::Volumes);
    }
    let tasks = report
        .tasks
        .into_iter()
        .map(|opens| Ok((TaskId::parse(&opens.task)?, decode_held(opens.opened)?)));
    tasks.collect::<Result<_, _>>().map(HolderReport::Tasks)
}

pub fn encode_report(report: &VolumeReport) -> stored::VolumeReport {
    stored::VolumeReport {
        serves_docker: report.serves_docker,
        needs_driver: report.needs_driver,
        newer_files: report.newer_files.clone(),
        tasks_unaudited: report.tasks_unaudited,
        volumes_unaudited: report.volumes_unaudited,
        blind_spot: report.blind_spot.clone(),
        volumes: report.volumes.iter().map(encode_use).collect(),
    }
}

pub fn decode_report(report: stored::VolumeReport) -> Result<VolumeReport, MessageError> {
    Ok(VolumeReport {
        serves_docker: report.serves_docker,
        needs_driver: report.needs_driver,
        newer_files: report.newer_files,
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

fn encode_use(usage: &VolumeUse) -> stored::VolumeUse {
    stored::VolumeUse {
        volume: usage.volume.clone(),
        is_truncated: usage.is_truncated,
        is_rollback: usage.is_rollback,
        next: usage.next.clone(),
        is_needed: usage.is_needed,
        shown: encode_held(&usage.shown),
        consumers: usage.holders.iter().map(encode_holder).collect(),
        restart: match &usage.restart {
            Restart::Idle => None,
            Restart::Wanted => Some(StoredRestart::Wanted(stored::Blank {})),
            Restart::Granted => Some(StoredRestart::Granted(stored::Blank {})),
        },
    }
}

fn decode_use(usage: stored::VolumeUse) -> Result<VolumeUse, MessageError> {
    Ok(VolumeUse {
        volume: usage.volume,
        is_truncated: usage.is_truncated,
        is_rollback: usage.is_rollback,
        next: usage.next,
        is_needed: usage.is_needed,
        shown: decode_held(usage.shown)?,
        holders: usage.consumers.into_iter().map(decode_holder).collect::<Result<_, _>>()?,
        restart: match usage.restart {
            None => Restart::Idle,
            Some(StoredRestart::Wanted(_)) => Restart::Wanted,
            Some(StoredRestart::Granted(_)) => Restart::Granted,
        },
    })
}

/// Encodes a holder, which the stored format calls a consumer. Its proof becomes three flags, of
/// which at most one is set.
fn encode_holder(holder: &ReportedHolder) -> stored::Consumer {
    stored::Consumer {
        is_unit: holder.kind == HolderKind::Unit,
        name: holder.name.clone(),
        held: encode_held(&holder.held),
        opened: encode_held(&holder.opened),
        is_unobserved: holder.is_unobserved,
        is_delivery_only: holder.is_delivery_only,
        is_settling: holder.proof == Proof::Pending,
        has_brief_proof: holder.proof == Proof::Brief,
        has_full_proof: holder.proof == Proof::Full,
        image: holder.image.clone(),
        awaits_restart: holder.awaits_restart,
        dependency: holder.dependency.clone(),
        missing_volume: holder.missing_volume.clone(),
        mistake: holder.mistake.clone(),
        missing_value: holder.missing_value.clone(),
        overridden: holder.overridden.clone(),
        has_copies: holder.has_copies,
        lacks_variables: holder.lacks_variables,
        has_old_variables: holder.has_old_variables,
        failure: holder.failure.as_ref().map(encode_failure),
        on_rotation: variant_to_number(&REACTIONS, &holder.on_rotation),
    }
}

fn decode_holder(holder: stored::Consumer) -> Result<ReportedHolder, MessageError> {
    // At most one of these flags is set.
    let proof = match holder {
        stored::Consumer { is_settling: true, .. } => Proof::Pending,
        stored::Consumer { has_brief_proof: true, .. } => Proof::Brief,
        stored::Consumer { has_full_proof: true, .. } => Proof::Full,
        _ => Proof::None,
    };

    Ok(ReportedHolder {
        kind: if holder.is_unit { HolderKind::Unit } else { HolderKind::Container },
        name: holder.name,
        held: decode_held(holder.held)?,
        opened: decode_held(holder.opened)?,
        is_unobserved: holder.is_unobserved,
        is_delivery_only: holder.is_delivery_only,
        proof,
        image: holder.image,
        awaits_restart: holder.awaits_restart,
        dependency: holder.dependency,
        missing_volume: holder.missing_volume,
        mistake: holder.mistake,
        missing_value: holder.missing_value,
        overridden: holder.overridden,
        has_copies: holder.has_copies,
        lacks_variables: holder.lacks_variables,
        has_old_variables: holder.has_old_variables,
        failure: holder.failure.map(decode_failure).transpose()?,
        on_rotation: variant_from_number(&REACTIONS, "on_rotation", holder.on_rotation)?,
    })
}

fn encode_failure(failure: &HolderFailure) -> stored::ConsumerFailure {
    stored::ConsumerFailure {
        reason: failure.reason.clone(),
        worked_with: encode_held(&failure.worked_with),
        is_blamed: failure.is_blamed,
        is_repeated: failure.is_repeated,
        is_recovering: failure.is_recovering,
        is_down: failure.is_down,
        is_skipped: failure.is_skipped,
        is_dismissed: failure.is_dismissed,
    }
}

fn decode_failure(failure: stored::ConsumerFailure) -> Result<HolderFailure, MessageError> {
    Ok(HolderFailure {
        reason: failure.reason,
        worked_with: decode_held(failure.worked_with)?,
        is_blamed: failure.is_blamed,
        is_repeated: failure.is_repeated,
        is_recovering: failure.is_recovering,
        is_down: failure.is_down,
        is_skipped: failure.is_skipped,
        is_dismissed: failure.is_dismissed,
    })
}
