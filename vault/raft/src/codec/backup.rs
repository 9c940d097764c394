//! Encoding of scheduled backups.

use coffer_core::cluster::backups::{
    BackupChange, Backups, CompletedBackup, FailedBackup, PendingBackup, Schedule,
};
use coffer_core::id::NodeId;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;
use coffer_proto::stored::report_backup::Outcome;

use super::CodecError;

fn encode_schedule(schedule: &Schedule) -> stored::BackupSchedule {
    let Schedule { every_secs, keep, recipients, dir } = schedule.clone();
    stored::BackupSchedule { every_secs, keep, recipients, dir }
}

fn decode_schedule(schedule: stored::BackupSchedule) -> Result<Schedule, CodecError> {
    let stored::BackupSchedule { every_secs, keep, recipients, dir } = schedule;
    let schedule = Schedule { every_secs, keep, recipients, dir };
    schedule.parse().map_err(|_| CodecError::Range { field: "backup schedule" })
}

fn encode_pending(pending: PendingBackup) -> stored::PendingBackup {
    stored::PendingBackup { node: pending.node.to_string(), at: pending.at.nanos() }
}

fn decode_pending(pending: stored::PendingBackup) -> Result<PendingBackup, CodecError> {
    Ok(PendingBackup { node: NodeId::parse(&pending.node)?, at: Timestamp::from_nanos(pending.at) })
}

fn encode_completed(completed: CompletedBackup) -> stored::CompletedBackup {
    let CompletedBackup { node, at: timestamp, index, bytes } = completed;
    stored::CompletedBackup { node: node.to_string(), at: timestamp.nanos(), index, bytes }
}

fn decode_completed(completed: stored::CompletedBackup) -> Result<CompletedBackup, CodecError> {
    let node = NodeId::parse(&completed.node)?;
    let timestamp = Timestamp::from_nanos(completed.at);
    Ok(CompletedBackup { node, at: timestamp, index: completed.index, bytes: completed.bytes })
}

fn encode_failed(failed: &FailedBackup) -> stored::BackupFailed {
    let FailedBackup { node, at: timestamp, reason, consecutive } = failed.clone();
    stored::BackupFailed { node: node.to_string(), at: timestamp.nanos(), reason, consecutive }
}

fn decode_failed(failed: stored::BackupFailed) -> Result<FailedBackup, CodecError> {
    let stored::BackupFailed { node, at: timestamp, reason, consecutive } = failed;
    let node = NodeId::parse(&node)?;
    let timestamp = Timestamp::from_nanos(timestamp);
    Ok(FailedBackup { node, at: timestamp, reason, consecutive })
}

/// Encodes the backup state. Returns `None` if backups were never configured or requested, so that
/// the field is omitted from the cluster record.
pub(super) fn encode_backups(backups: &Backups) -> Option<stored::Backups> {
    (*backups != Backups::default()).then(|| stored::Backups {
        schedule: backups.schedule.as_ref().map(encode_schedule),
        set_at: backups.set_at.nanos(),
        pending: backups.pending.map(encode_pending),
        completed: backups.completed.map(encode_completed),
        failed: backups.failed.as_ref().map(encode_failed),
        is_paused: backups.is_paused,
        restored_on: backups.restored_on.map(|node| node.to_string()),
    })
}

pub(super) fn decode_backups(backups: stored::Backups) -> Result<Backups, CodecError> {
    Ok(Backups {
        schedule: backups.schedule.map(decode_schedule).transpose()?,
        set_at: Timestamp::from_nanos(backups.set_at),
        pending: backups.pending.map(decode_pending).transpose()?,
        completed: backups.completed.map(decode_completed).transpose()?,
        failed: backups.failed.map(decode_failed).transpose()?,
        is_paused: backups.is_paused,
        restored_on: backups.restored_on.as_deref().map(NodeId::parse).transpose()?,
    })
}

pub(super) fn encode_step(step: &BackupChange) -> Stored {
    match step {
        BackupChange::Set(schedule) => Stored::SetBackups(stored::SetBackups {
            schedule: schedule.as_ref().map(encode_schedule),
        }),
        BackupChange::Request(node) => Stored::RequestBackup(node.to_string()),
        BackupChange::Report(pending, outcome) => {
            let outcome = match outcome {
                &Ok((index, bytes)) => Outcome::Completed(stored::CompletedBackup {
                    index,
                    bytes,
                    ..Default::default()
                }),
                Err(reason) => Outcome::Failed(reason.clone()),
            };
            let pending = Some(encode_pending(*pending));
            Stored::ReportBackup(stored::ReportBackup { pending, outcome: Some(outcome) })
        }
    }
}

pub(super) fn decode_set(command: stored::SetBackups) -> Result<BackupChange, CodecError> {
    Ok(BackupChange::Set(command.schedule.map(decode_schedule).transpose()?))
}

pub(super) fn decode_request(node: &str) -> Result<BackupChange, CodecError> {
    Ok(BackupChange::Request(NodeId::parse(node)?))
}

pub(crate) fn decode_report(report: stored::ReportBackup) -> Result<BackupChange, CodecError> {
    let pending = report.pending.ok_or(CodecError::Missing { field: "backup request" })?;
    let outcome = match report.outcome {
        Some(Outcome::Completed(completed)) => Ok((completed.index, completed.bytes)),
        Some(Outcome::Failed(reason)) => Err(reason),
        None => return Err(CodecError::Missing { field: "backup outcome" }),
    };
    Ok(BackupChange::Report(decode_pending(pending)?, outcome))
}
