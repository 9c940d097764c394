//! The calls and messages with which nodes fetch and report their tasks' certificates.

use std::net::IpAddr;

use coffer_core::id::TaskId;
use coffer_core::limits::NODE_MESSAGE_BYTES_MAX;
use coffer_core::workload::{TaskCertificateReport, TaskCertificateRequest};
use coffer_manager::TaskCertificate;
use coffer_memory::Guarded;
use coffer_pki::workload::{CSR_BYTES_MAX, Serial};
use coffer_proto::swarmkit;
use coffer_proto::swarmkit::dispatcher_client::DispatcherClient;
use tonic::Status;

use crate::assignments::Reporter;
use crate::reports::RoleHandle;

/// The maximum number of reports in one call, which keeps its log entry small.
pub(super) const REPORTS_MAX: usize = 100;

/// Sends a request. If `is_direct` is set, a worker bypasses its session, which a follower may
/// forward, so that the manager sees the worker's own address.
pub(super) async fn send_request(
    role: RoleHandle,
    request: TaskCertificateRequest,
    is_direct: bool,
) -> Result<TaskCertificate, Status> {
    match role {
        RoleHandle::Manager(manager) => {
            Ok(manager.task_certificate(manager.node_id(), request).await?)
        }
        RoleHandle::Worker(worker) => {
            let mut client = worker.assigned().wait_for_reporter().await.client;
            if is_direct {
                client = DispatcherClient::new(worker.dial_directly().await?)
                    .max_decoding_message_size(NODE_MESSAGE_BYTES_MAX);
            }
            let response = client.task_certificate(encode_request(request)).await?;
            parse_response(response.into_inner())
        }
    }
}

pub(super) async fn send_reports(
    role: RoleHandle,
    reports: Vec<TaskCertificateReport>,
) -> Result<(), Status> {
    match role {
        RoleHandle::Manager(manager) => {
            Ok(manager.report_certificates(manager.node_id(), reports).await?)
        }
        RoleHandle::Worker(worker) => {
            let Reporter { mut client, session_id } = worker.assigned().wait_for_reporter().await;
            let reports = reports.into_iter().map(encode_report).collect();
            let request = swarmkit::ReportCertificatesRequest { session_id, reports };
            client.report_certificates(request).await.map(drop)
        }
    }
}

fn encode_request(request: TaskCertificateRequest) -> swarmkit::TaskCertificateRequest {
    swarmkit::TaskCertificateRequest {
        task_id: request.task.to_string(),
        position: request.position.into(),
        csr: request.csr,
        held: encode_serial(request.held),
    }
}

/// Parses a request that arrived from `address`.
pub fn parse_request(
    request: swarmkit::TaskCertificateRequest,
    address: Option<IpAddr>,
) -> Result<TaskCertificateRequest, Status> {
    if request.csr.len() > CSR_BYTES_MAX {
        let message = format!("a signing request may have at most {CSR_BYTES_MAX} bytes");
        return Err(Status::invalid_argument(message));
    }
    let (task, position) = parse_grant(&request.task_id, request.position)?;
    let held = parse_serial(&request.held)?;
    Ok(TaskCertificateRequest { task, position, held, address, csr: request.csr })
}

pub fn encode_response(response: TaskCertificate) -> swarmkit::TaskCertificateResponse {
    swarmkit::TaskCertificateResponse {
        serial: encode_serial(Some(response.serial)),
        chain: response.chain,
        // The message's buffer is wiped when it is freed.
        key: response.key.map(|key| key.expose().to_vec()),
        roots: response.roots,
        revision: response.revision,
        renew_in_secs: response.renew_in_secs,
        expires_at_secs: response.expires_at_secs,
        error: response.error,
    }
}

fn parse_response(response: swarmkit::TaskCertificateResponse) -> Result<TaskCertificate, Status> {
    let key = response.key.map(|key| Guarded::copy_of(&key));
    Ok(TaskCertificate {
        serial: Serial::from_bytes(&response.serial).ok_or_else(|| invalid("serial number"))?,
        chain: response.chain,
        key: key.transpose().map_err(|error| Status::resource_exhausted(error.to_string()))?,
        roots: response.roots,
        revision: response.revision,
        renew_in_secs: response.renew_in_secs,
        expires_at_secs: response.expires_at_secs,
        error: response.error,
    })
}

fn encode_report(report: TaskCertificateReport) -> swarmkit::TaskCertificateReport {
    swarmkit::TaskCertificateReport {
        task_id: report.task.to_string(),
        position: report.position.into(),
        serial: encode_serial(report.serial),
        revision: report.revision,
        loaded_revision: report.loaded_revision,
        error: report.error,
    }
}

pub fn parse_reports(
    reports: Vec<swarmkit::TaskCertificateReport>,
) -> Result<Vec<TaskCertificateReport>, Status> {
    if reports.len() > REPORTS_MAX {
        let message = format!("a call may report at most {REPORTS_MAX} certificates");
        return Err(Status::invalid_argument(message));
    }
    let parse = |report: swarmkit::TaskCertificateReport| {
        let (task, position) = parse_grant(&report.task_id, report.position)?;
        Ok(TaskCertificateReport {
            task,
            position,
            serial: parse_serial(&report.serial)?,
            revision: report.revision,
            loaded_revision: report.loaded_revision,
            error: report.error,
        })
    };
    reports.into_iter().map(parse).collect()
}

fn parse_grant(task: &str, position: u32) -> Result<(TaskId, u8), Status> {
    let task = TaskId::parse(task).map_err(|_| invalid("task ID"))?;
    Ok((task, position.try_into().map_err(|_| invalid("certificate position"))?))
}

fn encode_serial(serial: Option<Serial>) -> Vec<u8> {
    serial.map_or_default(|serial| serial.bytes().to_vec())
}

fn parse_serial(bytes: &[u8]) -> Result<Option<Serial>, Status> {
    let parse = || Serial::from_bytes(bytes).ok_or_else(|| invalid("serial number"));
    (!bytes.is_empty()).then(parse).transpose()
}

fn invalid(field: &str) -> Status {
    Status::invalid_argument(format!("invalid {field}"))
}
