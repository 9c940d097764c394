//! Encoding of canaries, rollbacks, and the nodes' reports about which containers and systemd units
//! use their volumes.

use coffer_core::id::{NodeId, ObjectId};
use coffer_core::secret::canary::{CanaryOutcome, CanaryResult, Decision, Failure};
use coffer_core::service::holder::HolderReport;
use coffer_core::service::volume::VolumeReport;
use coffer_core::state::command::RolledBack;
use coffer_core::time::Timestamp;
use coffer_proto::stored;
use coffer_proto::stored::canary_outcome::Result as StoredResult;
use coffer_service_spec::volume_report::{
    decode_holder_report, decode_report, encode_holder_report, encode_report,
};

use super::common::{decode_class, decode_versions, encode_class, encode_versions};
use super::{CodecError, required};

pub(super) fn encode_decision(decision: &Decision) -> stored::EndCanary {
    stored::EndCanary {
        class: encode_class(decision.class),
        targets: Some(encode_versions(&decision.targets)),
        failure: decision.failure.as_ref().map(encode_failure),
    }
}

pub(super) fn decode_decision(decision: stored::EndCanary) -> Result<Box<Decision>, CodecError> {
    Ok(Box::new(Decision {
        class: decode_class(decision.class)?,
        targets: decode_versions(required("targets", decision.targets)?)?,
        failure: decision.failure.map(decode_failure),
    }))
}

pub(super) fn encode_failure(Failure { service, reason }: &Failure) -> stored::CanaryFailure {
    stored::CanaryFailure { service: service.clone(), reason: reason.clone() }
}

pub(super) fn decode_failure(
    stored::CanaryFailure { service, reason }: stored::CanaryFailure,
) -> Failure {
    Failure { service, reason }
}

pub(super) fn encode_canary(id: ObjectId, outcome: &CanaryOutcome) -> stored::CanaryOutcome {
    stored::CanaryOutcome {
        id: id.to_string(),
        version: outcome.version,
        started_at: outcome.started_at.nanos(),
        ended_at: outcome.ended_at.nanos(),
        result: Some(match &outcome.result {
            CanaryResult::Passed => StoredResult::Passed(stored::Blank {}),
            CanaryResult::Failed(failure) => StoredResult::Failed(encode_failure(failure)),
            CanaryResult::Untested => StoredResult::Untested(stored::Blank {}),
            CanaryResult::Aborted => StoredResult::Aborted(stored::Blank {}),
        }),
    }
}

pub(super) fn decode_canary(
    outcome: stored::CanaryOutcome,
) -> Result<(ObjectId, CanaryOutcome), CodecError> {
    let result = match required("result", outcome.result)? {
        StoredResult::Passed(_) => CanaryResult::Passed,
        StoredResult::Failed(failure) => CanaryResult::Failed(decode_failure(failure)),
        StoredResult::Untested(_) => CanaryResult::Untested,
        StoredResult::Aborted(_) => CanaryResult::Aborted,
    };
    let [started_at, ended_at] = [outcome.started_at, outcome.ended_at].map(Timestamp::from_nanos);
    Ok((
        ObjectId::parse(&outcome.id)?,
        CanaryOutcome { version: outcome.version, started_at, ended_at, result },
    ))
}

pub(super) fn encode_rolled_back(steps: &[RolledBack]) -> stored::RolledBack {
    let step = |&RolledBack { id, from, to, was_canary }| stored::RolledBackOne {
        id: id.to_string(),
        from,
        to,
        was_canary,
    };
    stored::RolledBack { steps: steps.iter().map(step).collect() }
}

pub(super) fn decode_rolled_back(
    rolled_back: stored::RolledBack,
) -> Result<Vec<RolledBack>, CodecError> {
    let step = |stored::RolledBackOne { id, from, to, was_canary }| {
        Ok(RolledBack { id: ObjectId::parse(&id)?, from, to, was_canary })
    };
    rolled_back.steps.into_iter().map(step).collect()
}

pub(super) fn encode_volumes(node: NodeId, report: &VolumeReport) -> stored::NodeVolumes {
    stored::NodeVolumes { node: node.to_string(), report: Some(encode_report(report)) }
}

pub(super) fn decode_volumes(
    volumes: stored::NodeVolumes,
) -> Result<(NodeId, VolumeReport), CodecError> {
    Ok((NodeId::parse(&volumes.node)?, decode_report(required("report", volumes.report)?)?))
}

pub(super) fn encode_reports(reports: &[(NodeId, HolderReport)]) -> stored::HolderReports {
    let reports = reports.iter().map(|(node, report)| stored::NodeHolders {
        node: node.to_string(),
        report: Some(encode_holder_report(report)),
    });
    stored::HolderReports { reports: reports.collect() }
}

pub(super) fn decode_node_report(
    stored: stored::NodeHolders,
) -> Result<(NodeId, HolderReport), CodecError> {
    Ok((NodeId::parse(&stored.node)?, decode_holder_report(required("report", stored.report)?)?))
}
