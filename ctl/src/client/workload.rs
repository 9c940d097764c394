//! Calls for workload certificates, their profiles and their CA.

use coffer_proto::client;
use coffer_proto::v1::cert_authority_client::CertAuthorityClient;
use coffer_proto::v1::cert_profiles_client::CertProfilesClient;
use coffer_proto::v1::certs_client::CertsClient;
use coffer_proto::v1::{
    self, Cert, CertAuthorityStatus, CertProfile, CertRotation, TaskCertsResponse,
};
use tonic::Request;
use tonic::codegen::http::uri::PathAndQuery;
use zeroize::Zeroize;

use super::{CallError, Channel, Client, all_pages, invalid_response, non_empty, require};
use crate::codec::{Wipe, Wiped};
use crate::plaintext::Plaintext;

impl Wipe for v1::ImportCertAuthorityRequest {
    fn wipe(&mut self) {
        self.key.zeroize();
    }
}

impl Client {
    fn certs_client(&self) -> CertsClient<Channel> {
        CertsClient::new(self.channel.clone())
    }

    fn profiles_client(&self) -> CertProfilesClient<Channel> {
        CertProfilesClient::new(self.channel.clone())
    }

    fn authority_client(&self) -> CertAuthorityClient<Channel> {
        CertAuthorityClient::new(self.channel.clone())
    }

    pub(crate) async fn sign_cert(
        &self,
        request: v1::SignCertRequest,
    ) -> Result<(Cert, v1::SignCertResponse), CallError> {
        let mut response = self.request(self.certs_client().sign(request)).await?;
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
            let page = self.request(self.certs_client().list(request)).await?;
            Ok((page.certs, page.next))
        };
        all_pages("certificates", fetch_page).await
    }

    pub(crate) async fn inspect_cert(&self, serial: &str) -> Result<Cert, CallError> {
        let request = v1::InspectCertRequest { serial: serial.to_owned() };
        self.request(self.certs_client().inspect(request)).await
    }

    pub(crate) async fn revoke_certs(
        &self,
        request: v1::RevokeCertRequest,
    ) -> Result<(), CallError> {
        self.request(self.certs_client().revoke(request)).await.map(drop)
    }

    pub(crate) async fn renew_certs(&self, service: &str) -> Result<(), CallError> {
        let request = v1::RenewCertsRequest { service: service.to_owned() };
        self.request(self.certs_client().renew(request)).await.map(drop)
    }

    pub(crate) async fn task_certs(&self, service: &str) -> Result<TaskCertsResponse, CallError> {
        let request = v1::TaskCertsRequest { service: service.to_owned() };
        self.request(self.certs_client().tasks(request)).await
    }

    /// Creates a profile, or updates it if it still has the `expected` version.
    pub(crate) async fn put_cert_profile(
        &self,
        profile: CertProfile,
        expected: Option<u64>,
    ) -> Result<(), CallError> {
        let request = v1::PutCertProfileRequest { profile: Some(profile), expected };
        self.request(self.profiles_client().put(request)).await.map(drop)
    }

    pub(crate) async fn cert_profiles(&self) -> Result<Vec<CertProfile>, CallError> {
        let request = v1::ListCertProfilesRequest {};
        Ok(self.request(self.profiles_client().list(request)).await?.profiles)
    }

    pub(crate) async fn remove_cert_profile(&self, name: &str) -> Result<(), CallError> {
        let request = v1::RemoveCertProfileRequest { name: name.to_owned() };
        self.request(self.profiles_client().remove(request)).await.map(drop)
    }

    pub(crate) async fn cert_roots(
        &self,
        with_crls: bool,
    ) -> Result<v1::CertRootsResponse, CallError> {
        // Revocation lists can exceed gRPC's default limit.
        let mut client = self.authority_client().max_decoding_message_size(64 << 20);
        let response = self.request(client.roots(v1::CertRootsRequest { with_crls })).await?;
        require(&response.roots, "the root bundle").map(|()| response)
    }

    pub(crate) async fn cert_authority(&self) -> Result<CertAuthorityStatus, CallError> {
        self.request(self.authority_client().status(v1::CertAuthorityRequest {})).await
    }

    pub(crate) async fn rotate_cert_authority(
        &self,
        step: CertRotation,
    ) -> Result<CertAuthorityStatus, CallError> {
        let request = v1::RotateCertAuthorityRequest { step: step.into() };
        self.request(self.authority_client().rotate(request)).await
    }

    pub(crate) async fn cert_authority_csr(&self) -> Result<String, CallError> {
        let request = v1::CertAuthorityRequest {};
        non_empty(self.request(self.authority_client().request(request)).await?.csr, "the request")
    }

    pub(crate) async fn import_cert_authority(
        &self,
        chain: String,
        key: Option<Plaintext>,
    ) -> Result<CertAuthorityStatus, CallError> {
        let key = key.map_or_default(|key| key.danger_into_bytes());
        let request = Request::new(Wiped(v1::ImportCertAuthorityRequest { chain, key }));
        let path = PathAndQuery::from_static("/coffer.v1.CertAuthority/Import");
        let mut grpc = tonic::client::Grpc::new(self.channel.clone());
        self.request(client::unary(&mut grpc, path, request)).await
    }
}
