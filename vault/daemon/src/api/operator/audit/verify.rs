//! Verifies the managers' audit logs and creates checkpoints. Each manager checks its own logs. The
//! manager that received the request compares the results with the chain heads in the cluster state
//! and with any supplied checkpoints.

use std::sync::Arc;
use std::time::Duration;

use coffer_audit::secret_access;
use coffer_core::audit::{Chain, Checkpoint, CheckpointError, Finding, Log, Report};
use coffer_core::keys::seal::Kind;
use coffer_core::node::Node;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_manager::Manager;
use coffer_manager::audit::{checkpoint, published_heads};
use coffer_manager::client::audit::OPENS;
use coffer_manager::client::peers;
use coffer_os::error_chain::chain;
use coffer_proto::v1;
use coffer_raft::audit_report_from;
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::api::cluster::audit::check;
use crate::api::convert::nanos;
use crate::api::errors::invalid;
use crate::api::operator::audit_scan::scan;
use crate::node::Daemon;

/// The maximum number of checkpoints in one call.
const CHECKPOINTS_MAX: usize = 1_000;
/// The timeout for a manager to check its logs. It is long enough to read several gigabytes from a
/// slow disk.
const CHECK_TIMEOUT: Duration = Duration::from_mins(9);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for a majority before using this manager's local copy of the heads.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);

/// The state of a manager's three audit hash chains at a point in time.
type ChainsAtTime = ([Chain; 3], Timestamp);

/// Verifies this node's secret access log.
pub(super) async fn verify_access_log(
    daemon: &Daemon,
    is_root: bool,
) -> Result<v1::VerifyAuditResponse, Status> {
    let dir = daemon.access_log_dir()?;
    let verified =
        scan(is_root, move |should_continue| secret_access::verify(&dir, should_continue)).await?;

    let mut response = v1::VerifyAuditResponse::default();
    match verified {
        Ok((first, last)) => response.logs.push(v1::VerifiedLog {
            hostname: coffer_os::hostname(),
            log: OPENS.to_owned(),
            first,
            last,
            is_intact: true,
            ..v1::VerifiedLog::default()
        }),
        Err(error) => response.problems.push(format!("the secret access log is damaged: {error}")),
    }
    Ok(response)
}

/// Verifies every manager's logs against its published heads and the checkpoints in `lines`.
pub(super) async fn verify_managers(
    manager: &Arc<Manager>,
    lines: &[String],
) -> Result<v1::VerifyAuditResponse, Status> {
    // Catch up if possible, but verify the logs even without a majority.
    timeout(MAJORITY_TIMEOUT, manager.consensus().read()).await.ok();
    let state = manager.consensus().view().state;
    let checkpoints = parse_checkpoints(manager, &state, lines)?;

    let mut response = v1::VerifyAuditResponse::default();
    let mut calls = Vec::new();
    for node in state.managers() {
        calls.push(verify_one(manager, &state, node, &checkpoints));
    }
    for result in join_all(calls).await {
        response.logs.extend(result.logs);
        response.problems.extend(result.problems);
    }

    for Checkpoint { node: id, .. } in &checkpoints {
        if !state.managers().any(|node| node.id == *id) {
            let problem =
                format!("node {id} is no longer a manager: its checkpoints cannot be checked");
            response.problems.push(problem);
        }
    }

    add_findings(&mut response, &state, manager.now());
    response.problems.sort();
    response.problems.dedup();
    Ok(response)
}

/// Returns the losses of audit records that the managers have already reported to the cluster.
fn findings(state: &State) -> impl Iterator<Item = &Finding> {
    state.cluster().into_iter().flat_map(|cluster| &cluster.audit.findings)
}

/// Adds the known losses with their dates. Only the recent ones count as problems.
fn add_findings(response: &mut v1::VerifyAuditResponse, state: &State, now: Timestamp) {
    for finding in findings(state) {
        let Finding { hostname, log, loss, at: found_at, .. } = finding;
        let message = format!("the audit log '{}' of {hostname} {loss}", log.name());
        let dated = format!("{message} (found {})", found_at.to_second());
        if finding.is_recent(now.secs()) {
            // This verification may have found the same loss again.
            response.problems.retain(|problem| *problem != message);
            response.problems.push(dated);
        } else {
            response.past.push(dated);
        }
    }
}

fn parse_checkpoints(
    manager: &Manager,
    state: &State,
    lines: &[String],
) -> Result<Vec<Checkpoint>, Status> {
    if lines.len() > CHECKPOINTS_MAX {
        return Err(Status::invalid_argument(format!(
            "at most {CHECKPOINTS_MAX} checkpoints can be checked at once"
        )));
    }
    let cluster = state.cluster().filter(|_| !lines.is_empty());
    let key = cluster.and_then(|cluster| manager.open_internal(cluster, Kind::AuditKey).ok());
    let parse =
        |line: &String| Checkpoint::parse(line, key.as_ref().ok_or(CheckpointError::Signature)?);
    lines.iter().map(parse).collect::<Result<_, _>>().map_err(invalid)
}

/// Verifies one manager's logs. If it does not respond, that is reported as a problem.
async fn verify_one(
    manager: &Arc<Manager>,
    state: &State,
    node: &Node,
    checkpoints: &[Checkpoint],
) -> v1::VerifyAuditResponse {
    let expected = expected_chains(state, node, checkpoints);
    let hostname = &node.hostname;
    let mut response = v1::VerifyAuditResponse::default();

    let reports = match fetch_reports(manager, node, &expected).await {
        Ok(reports) => reports,
        Err(status) => {
            let problem =
                if status.code() == Code::DataLoss { "is damaged" } else { "was not checked" };
            let cause = peers::sanitize_line(status.message());
            response.problems.push(format!("the audit log of {hostname} {problem}: {cause}"));
            return response;
        }
    };

    let keep_secs = state.cluster().map_or(0, |cluster| cluster.audit.keep_secs());
    let now = manager.now();
    for log in Log::ALL {
        // The published heads and each checkpoint have their own report, which shows what has been
        // lost since then.
        let mut problems = Vec::new();
        for ((chains, time), log_reports) in expected.iter().zip(&reports) {
            let report = log.select(log_reports);
            for loss in report.losses(log, log.select(chains), *time, keep_secs, now) {
                problems.push(format!("the audit log '{}' of {hostname} {loss}", log.name()));
            }
        }
        let has_recent_finding = findings(state).any(|finding| {
            finding.node == node.id && finding.log == log && finding.is_recent(now.secs())
        });

        // The first reports are those for the published heads.
        let Chain { first, first_at, head, .. } =
            reports.first().map_or_default(|log_reports| log.select(log_reports).chain);
        response.logs.push(v1::VerifiedLog {
            hostname: hostname.clone(),
            log: log.name().to_owned(),
            first,
            first_at: nanos(first_at),
            last: head.number,
            is_intact: problems.is_empty() && !has_recent_finding,
            node: node.id.to_string(),
        });
        response.problems.extend(problems);
    }

    response
}

/// Returns what a manager's logs must contain: its published heads, followed by its checkpoints.
fn expected_chains(state: &State, node: &Node, checkpoints: &[Checkpoint]) -> Vec<ChainsAtTime> {
    let heads = published_heads(state, node.id).unwrap_or_default();
    let published = heads.chains.map(|chain| {
        let first = if heads.raft_id == 0 { u64::MAX } else { chain.first };
        // Clear `broken_at`, so that a break in the hash chain is reported every time, even if it
        // is already known.
        Chain { broken_at: 0, first, ..chain }
    });

    let mut expected = vec![(published, heads.at)];
    for checkpoint in checkpoints.iter().filter(|checkpoint| checkpoint.node == node.id) {
        let chains =
            checkpoint.heads.map(|head| Chain { head, first: u64::MAX, ..Chain::default() });
        expected.push((chains, checkpoint.at));
    }
    expected
}

/// Asks a manager to check its three logs at each of the expected heads.
async fn fetch_reports(
    manager: &Arc<Manager>,
    node: &Node,
    expected: &[ChainsAtTime],
) -> Result<Vec<[Report; 3]>, Status> {
    let chains = expected.iter().flat_map(|(chains, _)| chains);
    let numbers: Vec<_> = chains.map(|chain| chain.head.number).collect();
    let count = numbers.len();

    let response = if node.id == manager.node_id() {
        check(Arc::clone(manager), numbers).await?
    } else {
        let mut client = peers::audit_client(manager.dialer(), node.id.as_str());
        timeout(CHECK_TIMEOUT, client.check_audit(v1::CheckAuditRequest { numbers }))
            .await
            .map_err(|_| timed_out())??
            .into_inner()
    };

    let reports: Option<Vec<Report>> = response.reports.iter().map(audit_report_from).collect();
    match reports {
        Some(reports) if reports.len() == count => Ok(reports.as_chunks().0.to_vec()),
        _ => Err(Status::internal("its response is invalid")),
    }
}

fn timed_out() -> Status {
    Status::deadline_exceeded("the request timed out")
}

pub(super) async fn create_checkpoints(
    manager: &Arc<Manager>,
) -> Result<v1::CheckpointResponse, Status> {
    let before = manager.read().await?.state;
    let mut calls = Vec::new();
    for node in before.managers() {
        calls.push(publish(manager, node));
    }
    let problems = join_all(calls).await.into_iter().flatten().collect();

    let key = Box::pin(manager.audit_key()).await?;
    let state = manager.read().await?.state;
    let lines = state.managers().filter_map(|node| checkpoint(&state, node.id, &key)).collect();
    Ok(v1::CheckpointResponse { lines, problems })
}

/// Asks a manager to publish its audit heads. Returns a description of the problem if that fails.
async fn publish(manager: &Manager, node: &Node) -> Option<String> {
    let error = if node.id == manager.node_id() {
        chain(&manager.publish_audit().await.err()?)
    } else {
        let mut client = peers::audit_client(manager.dialer(), node.id.as_str());
        let response =
            timeout(PUBLISH_TIMEOUT, client.publish_audit(v1::PublishAuditRequest {})).await;
        peers::sanitize_line(response.unwrap_or_else(|_| Err(timed_out())).err()?.message())
    };
    Some(format!("the checkpoint for {} is outdated or missing: {error}", node.hostname))
}
