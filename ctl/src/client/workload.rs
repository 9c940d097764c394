//! Calls for workload certificates, their profiles and their CA.

use coffer_proto::api;
use coffer_proto::client;
use coffer_proto::v1::{self, Cert, CertAuthorityStatus, CertProfile, TaskCertsResponse};
use tonic::Request;
use zeroize::Zeroize;

use super::{CallError, Client, all_pages, invalid_response, non_empty, require};
use crate::codec::{Wipe, Wiped};
use crate::plaintext::Plaintext;

impl Wipe for v1::ImportCertAuthorityRequest {
    fn wipe(&mut self) {
        self.key.zeroize();
    }
}

impl Client {
    pub(crate) async fn sign_cert(
        &self,
        request: v1::SignCertRequest,
    ) -> Result<(Cert, v1::SignCertResponse), CallError> {
        let mut response = self.call(api::certs::SIGN, request).await?;
        require(&response.chain, "the certificate")?;
        require(&response.roots, "the root bundle")?;
        let cert = response.cert.take();
        Ok((cert.ok_or_else(|| invalid_response("the certificate's record is missing"))?, response))
    }

    pub(crate) async fn list_certs(
        &self,
        query: &v1::ListCertsRequest,
    ) -> Result<Vec<Cert>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListCertsRequest { after, ..query.clone() };
            let page = self.call(api::certs::LIST, request).await?;
            Ok((page.certs, page.next))
        };
        all_pages("certificates", fetch_page).await
    }

    pub(crate) async fn inspect_cert(&self, serial: &str) -> Result<Cert, CallError> {
        let request = v1::InspectCertRequest { serial: serial.to_owned() };
        self.call(api::certs::INSPECT, request).await
    }

    pub(crate) async fn task_certs(&self, service: &str) -> Result<TaskCertsResponse, CallError> {
        let request = v1::TaskCertsRequest { service: service.to_owned() };
        self.call(api::certs::TASKS, request).await
    }

    pub(crate) async fn cert_profiles(&self) -> Result<Vec<CertProfile>, CallError> {
        let request = v1::ListCertProfilesRequest {};
        Ok(self.call(api::cert_profiles::LIST, request).await?.profiles)
    }

    pub(crate) async fn cert_roots(
        &self,
        with_crls: bool,
    ) -> Result<v1::CertRootsResponse, CallError> {
        // Revocation lists can exceed gRPC's default limit.
        let mut grpc = self.grpc().max_decoding_message_size(64 << 20);
        let request = Request::new(v1::CertRootsRequest { with_crls });
        let response: v1::CertRootsResponse = self
            .request(client::unary(&mut grpc, api::cert_authority::ROOTS.path(), request))
            .await?;
        require(&response.roots, "the root bundle").map(|()| response)
    }

    pub(crate) async fn cert_authority(&self) -> Result<CertAuthorityStatus, CallError> {
        self.call(api::cert_authority::STATUS, v1::CertAuthorityRequest {}).await
    }

    pub(crate) async fn cert_authority_csr(&self) -> Result<String, CallError> {
        let request = v1::CertAuthorityRequest {};
        non_empty(self.call(api::cert_authority::REQUEST, request).await?.csr, "the request")
    }

    pub(crate) async fn import_cert_authority(
        &self,
        chain: String,
        key: Option<Plaintext>,
    ) -> Result<CertAuthorityStatus, CallError> {
        let key = key.map_or_default(|key| key.danger_into_bytes());
        let request = Wiped(v1::ImportCertAuthorityRequest { chain, key });
        self.call(api::cert_authority::IMPORT, request).await
    }
}
