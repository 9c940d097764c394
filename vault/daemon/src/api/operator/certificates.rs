//! The `Certificates` service: the log of issued certificates, the revocation list, and the
//! timeline.

mod timeline;

use coffer_core::cluster::certificate_log::CertificateLog;
use coffer_core::state::IssuedCertificates;
use coffer_core::time::Timestamp;
use coffer_manager::{Manager, SignCrlError};
use coffer_pki::crl::CrlError;
use coffer_pki::issued::{CertificateSummary, Record, Subject};
use coffer_pki::leaf::Role;
use coffer_proto::v1;
use coffer_proto::v1::node_certs_server::NodeCerts;
use tonic::{Request, Response, Status};

use super::audit_scan::scan;
use crate::api::Reply;
use crate::api::convert::{self, nanos, non_zero};
use crate::node::Daemon;

impl NodeCerts for Daemon {
    async fn timeline(&self, request: Request<v1::TimelineRequest>) -> Reply<v1::TimelineResponse> {
        let (manager, view, permissions) = self.view_for(&request).await?;
        timeline::page(&manager, &view.state, &permissions, request.get_ref()).map(Response::new)
    }

    async fn log(
        &self,
        request: Request<v1::CertificateLogRequest>,
    ) -> Reply<v1::CertificateLogResponse> {
        let is_owner = convert::is_owner(&request);
        let v1::CertificateLogRequest { limit, before } = request.into_inner();
        let limit = convert::page_size(limit);
        let (manager, view) = self.view().await?;
        let issued = view.state.issued();
        let end = non_zero(before).unwrap_or(u64::MAX);
        let mut log = CertificateLog::newest(issued);
        if !log.has_page(end, limit) {
            log = load_certificate_log(&manager, issued, is_owner).await?;
        }

        let page = log.page(end, limit).map(|(record, is_cross)| message(record, is_cross));
        let certificates = page.collect();
        let count = issued.count();
        let head = issued.head().0.to_vec();
        let index = view.state.index();
        Ok(Response::new(v1::CertificateLogResponse { certificates, count, head, index }))
    }

    async fn verify_log(
        &self,
        request: Request<v1::VerifyCertificateLogRequest>,
    ) -> Reply<v1::VerifyCertificateLogResponse> {
        let (manager, view) = self.view().await?;
        let issued = view.state.issued();
        let log = load_certificate_log(&manager, issued, convert::is_owner(&request)).await?;
        let (first, problem) = match log.verify() {
            Ok(first) => (first.unwrap_or(0), String::new()),
            Err(error) => (0, error.to_string()),
        };
        let count = issued.count();
        let head = issued.head().0.to_vec();
        let index = view.state.index();
        Ok(Response::new(v1::VerifyCertificateLogResponse {
            first,
            count,
            head,
            broken: problem,
            index,
        }))
    }

    async fn crl(&self, _request: Request<v1::CrlRequest>) -> Reply<v1::CrlResponse> {
        let (manager, view) = self.view().await?;
        let list = manager.crl(&view).map_err(crl_status)?;
        Ok(Response::new(v1::CrlResponse { list, index: view.state.index() }))
    }
}

/// Describes an issued certificate. `is_cross` is set if one root CA signed it for another.
fn message(record: &Record, is_cross: bool) -> v1::Certificate {
    let CertificateSummary { subject, certificate, key, not_before_secs, not_after_secs, serial } =
        &record.summary;
    let kind = match subject {
        Subject::Unread => v1::CertificateKind::Unknown,
        Subject::Authority if is_cross => v1::CertificateKind::Cross,
        Subject::Authority => v1::CertificateKind::Root,
        Subject::Node { role: Role::Worker, .. } => v1::CertificateKind::Worker,
        Subject::Node { role: Role::Manager, .. } => v1::CertificateKind::Manager,
    };
    let node = if let Subject::Node { id, .. } = subject { id.clone() } else { String::new() };

    v1::Certificate {
        number: record.number,
        issued_at: nanos(Timestamp::from_secs(record.at_secs)),
        node,
        kind: kind.into(),
        valid_from: nanos(Timestamp::from_secs(*not_before_secs)),
        expires_at: nanos(Timestamp::from_secs(*not_after_secs)),
        serial: serial.clone(),
        digest: certificate.0.to_vec(),
        key: key.0.to_vec(),
        chain: record.chain.0.to_vec(),
    }
}

/// Combines the recent records in the state with older ones from this manager's audit log.
async fn load_certificate_log<'a>(
    manager: &Manager,
    issued: &'a IssuedCertificates,
    is_owner: bool,
) -> Result<CertificateLog<'a>, Status> {
    let audit = manager.audit().clone();
    let result =
        scan(is_owner, move |should_continue| audit.issued_certificates(should_continue)).await?;
    let records = result.map_err(|error| Status::data_loss(error.to_string()))?;
    Ok(CertificateLog::with_audit(issued, records))
}

fn crl_status(error: SignCrlError) -> Status {
    match error {
        SignCrlError::NoCluster
        | SignCrlError::External
        | SignCrlError::List(CrlError::RootDates) => Status::failed_precondition(error.to_string()),
        SignCrlError::Value(_) | SignCrlError::Key(_) | SignCrlError::List(_) => {
            Status::internal(error.to_string())
        }
    }
}
