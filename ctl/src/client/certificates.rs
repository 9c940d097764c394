//! Calls for issued and revoked certificates.

use coffer_proto::api;
use coffer_proto::v1::{self, Certificate, VerifyCertificateLogResponse};

use super::{CallError, Client, non_empty};
use crate::limits::VERIFY_DEADLINE;

impl Client {
    /// Lists issued certificates, oldest first. Without a `limit`, the daemon's default applies.
    pub(crate) async fn certificates(
        &self,
        limit: Option<u32>,
        before: Option<u64>,
    ) -> Result<Vec<Certificate>, CallError> {
        let limit = limit.unwrap_or(0);
        let before = before.unwrap_or(0);
        let request = v1::CertificateLogRequest { limit, before };
        // Use a long timeout, because the daemon reads older entries from the audit log.
        let response = self.call_within(VERIFY_DEADLINE, api::certificates::LOG, request).await?;
        Ok(response.certificates)
    }

    pub(crate) async fn verify_certificates(
        &self,
    ) -> Result<VerifyCertificateLogResponse, CallError> {
        self.call_within(
            VERIFY_DEADLINE,
            api::certificates::VERIFY_LOG,
            v1::VerifyCertificateLogRequest {},
        )
        .await
    }

    /// Returns the certificate revocation list as PEM.
    pub(crate) async fn crl(&self) -> Result<String, CallError> {
        let response = self.call(api::certificates::CRL, v1::CrlRequest {}).await?;
        non_empty(response.list, "the CRL")
    }
}
