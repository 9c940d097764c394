//! Encoding of scheduled backups.

use coffer_core::cluster::backups::{
    BackupChange, Backups, CompletedBackup, FailedBackup, PendingBackup, Schedule,
};
use coffer_core::id::NodeId;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::command::Action as Stored;

use super::CodecError;

fn schedule_to(schedule: &Schedule) -> stored::BackupSchedule {
    let Schedule { every_secs, keep, recipients, dir } = schedule.clone();
    stored::BackupSchedule { every_secs, keep, recipients, dir }
}

fn schedule_from(schedule: stored::BackupSchedule) -> Result<Schedule, CodecError> {
    let stored::BackupSchedule { every_secs, keep, recipients, dir } = schedule;
    let schedule = Schedule { every_secs, keep, recipients, dir };
    schedule.parse().map_err(|_| CodecError::Range { field: "backup schedule" })
}

fn pending_to(pending: PendingBackup) -> stored::PendingBackup {
    stored::PendingBackup { node: pending.node.to_string(), at: pending.at.nanos() }
}

fn pending_from(pending: stored::PendingBackup) -> Result<PendingBackup, CodecError> {
    Ok(PendingBackup { node: NodeId::parse(&pending.node)?, at: Timestamp::from_nanos(pending.at) })
}

fn completed_to(completed: CompletedBackup) -> stored::CompletedBackup {
    let CompletedBackup { node, at: timestamp, index, bytes } = completed;
    stored::CompletedBackup { node: node.to_string(), at: timestamp.nanos(), index, bytes }
}

fn completed_from(completed: stored::CompletedBackup) -> Result<CompletedBackup, CodecError> {
    let node = NodeId::parse(&completed.node)?;
    let timestamp = Timestamp::from_nanos(completed.at);
    Ok(CompletedBackup { node, at: timestamp, index: completed.index, bytes: completed.bytes })
}

fn failed_to(failed: &FailedBackup) -> stored::BackupFailed {
    let FailedBackup { node, at: timestamp, reason, consecutive } = failed.clone();
    stored::BackupFailed { node: node.to_string(), at: timestamp.nanos(), reason, consecutive }
}

fn failed_from(failed: stored::BackupFailed) -> Result<FailedBackup, CodecError> {
    let stored::BackupFailed { node, at: timestamp, reason, consecutive } = failed;
    let node = NodeId::parse(&node)?;
    let timestamp = Timestamp::from_nanos(timestamp);
    Ok(FailedBackup { node, at: timestamp, reason, consecutive })
}

/// Encodes the backup state. Returns `None` if backups were never configured or requested, so that
/// the field is omitted from the cluster record.
pub(super) fn backups_to(backups: &Backups) -> Option<stored::Backups> {
    (*backups != Backups::default()).then(|| stored::Backups {
        schedule: backups.schedule.as_ref().map(schedule_to),
        set_at: backups.set_at.nanos(),
        pending: backups.pending.map(pending_to),
        completed: backups.completed.map(completed_to),
        failed: backups.failed.as_ref().map(failed_to),
    })
}

pub(super) fn backups_from(backups: stored::Backups) -> Result<Backups, CodecError> {
    Ok(Backups {
        schedule: backups.schedule.map(schedule_from).transpose()?,
        set_at: Timestamp::from_nanos(backups.set_at),
        pending: backups.pending.map(pending_from).transpose()?,
        completed: backups.completed.map(completed_from).transpose()?,
        failed: backups.failed.map(failed_from).transpose()?,
    })
}

pub(super) fn step_to(step: &BackupChange) -> Stored {
    match step {
        BackupChange::Set(schedule) => {
            Stored::SetBackups(stored::SetBackups { schedule: schedule.as_ref().map(schedule_to) })
        }
        BackupChange::Request(node) => Stored::RequestBackup(node.to_string()),
        BackupChange::Report(pending, outcome) => {
            use stored::report_backup::Outcome;
            let outcome = match outcome {
                Ok((index, bytes)) => {
                    let index = *index;
                    let bytes = *bytes;
                    Outcome::Completed(stored::CompletedBackup {
                        index,
                        bytes,
                        ..Default::default()
                    })
                }
                Err(reason) => Outcome::Failed(reason.clone()),
            };
            let pending = Some(pending_to(*pending));
            let outcome = Some(outcome);
            Stored::ReportBackup(stored::ReportBackup { pending, outcome })
        }
    }
}

pub(super) fn set_from(command: stored::SetBackups) -> Result<BackupChange, CodecError> {
    Ok(BackupChange::Set(command.schedule.map(schedule_from).transpose()?))
}

pub(super) fn request_from(node: &str) -> Result<BackupChange, CodecError> {
    Ok(BackupChange::Request(NodeId::parse(node)?))
}

pub(crate) fn report_from(report: stored::ReportBackup) -> Result<BackupChange, CodecError> {
    use stored::report_backup::Outcome;
    let pending = report.pending.ok_or(CodecError::Missing { field: "backup request" })?;
    let outcome = match report.outcome {
        Some(Outcome::Completed(completed)) => Ok((completed.index, completed.bytes)),
        Some(Outcome::Failed(reason)) => Err(reason),
        None => return Err(CodecError::Missing { field: "backup outcome" }),
    };
    Ok(BackupChange::Report(pending_from(pending)?, outcome))
}
