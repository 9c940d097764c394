//! Calls for issued and revoked certificates.

use coffer_proto::v1::certificates_client::CertificatesClient;
use coffer_proto::v1::{self, Certificate, VerifyCertificateLogResponse};

use super::{CallError, Channel, Client, non_empty};
use crate::limits::VERIFY_DEADLINE;

impl Client {
    fn certificates_client(&self) -> CertificatesClient<Channel> {
        CertificatesClient::new(self.channel.clone())
    }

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
        let mut client = self.certificates_client();
        let response = self.request_within(VERIFY_DEADLINE, client.log(request)).await?;
        Ok(response.certificates)
    }

    pub(crate) async fn verify_certificates(
        &self,
    ) -> Result<VerifyCertificateLogResponse, CallError> {
        let mut client = self.certificates_client();
        let call = client.verify_log(v1::VerifyCertificateLogRequest {});
        self.request_within(VERIFY_DEADLINE, call).await
    }

    /// Returns the certificate revocation list as PEM.
    pub(crate) async fn crl(&self) -> Result<String, CallError> {
        let response = self.request(self.certificates_client().crl(v1::CrlRequest {})).await?;
        non_empty(response.list, "the CRL")
    }
}
