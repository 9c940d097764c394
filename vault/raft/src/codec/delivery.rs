//! Encoding of canaries, rollbacks, and the nodes' reports about which containers and systemd units
//! use their volumes.

use coffer_core::id::{NodeId, ObjectId};
use coffer_core::secret::canary::{CanaryOutcome, CanaryResult, Decision, Failure};
use coffer_core::service::volume::VolumeReport;
use coffer_core::state::command::RolledBack;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::canary_outcome::Result as StoredResult;
use coffer_service_spec::volume_report::{report_from, report_to};

use super::common::{class_from, class_to, versions_from, versions_to};
use super::{CodecError, required};

pub(super) fn decision_to(decision: &Decision) -> stored::EndCanary {
    stored::EndCanary {
        class: class_to(decision.class),
        targets: Some(versions_to(&decision.targets)),
        failure: decision.failure.as_ref().map(failure_to),
    }
}

pub(super) fn decision_from(decision: stored::EndCanary) -> Result<Box<Decision>, CodecError> {
    Ok(Box::new(Decision {
        class: class_from(decision.class)?,
        targets: versions_from(required("targets", decision.targets)?)?,
        failure: decision.failure.map(failure_from),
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
    outcome: stored::CanaryOutcome,
) -> Result<(ObjectId, CanaryOutcome), CodecError> {
    let result = match required("result", outcome.result)? {
        StoredResult::Passed(_) => CanaryResult::Passed,
        StoredResult::Failed(failure) => CanaryResult::Failed(failure_from(failure)),
        StoredResult::Aborted(_) => CanaryResult::Aborted,
    };
    let [started_at, ended_at] = [outcome.started_at, outcome.ended_at].map(Timestamp::from_nanos);
    Ok((
        ObjectId::parse(&outcome.id)?,
        CanaryOutcome { version: outcome.version, started_at, ended_at, result },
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

pub(super) fn rolled_back_from(
    rolled_back: stored::RolledBack,
) -> Result<Vec<RolledBack>, CodecError> {
    let step = |stored::RolledBackOne { id, from, to, was_canary }| {
        Ok(RolledBack { id: ObjectId::parse(&id)?, from, to, was_canary })
    };
    rolled_back.steps.into_iter().map(step).collect()
}

pub(super) fn volumes_to(node: NodeId, report: &VolumeReport) -> stored::NodeVolumes {
    stored::NodeVolumes { node: node.to_string(), report: Some(report_to(report)) }
}

pub(super) fn volumes_from(
    volumes: stored::NodeVolumes,
) -> Result<(NodeId, VolumeReport), CodecError> {
    Ok((NodeId::parse(&volumes.node)?, report_from(required("report", volumes.report)?)?))
}
