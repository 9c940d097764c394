//! The `CertAuthority` service, which manages the workload CA.

use coffer_core::access::{Kind, Permissions, Verb};
use coffer_core::number::saturate;
use coffer_core::state::State;
use coffer_core::time::Timestamp;
use coffer_core::workload::Phase;
use coffer_manager::CaChange;
use coffer_pki::key::KeyDocument;
use coffer_proto::v1;
use coffer_proto::v1::cert_authority_server::CertAuthority;
use tonic::{Request, Response, Status};

use crate::api::{Reply, convert};
use crate::node::Daemon;

const BLOCKERS_SHOWN: usize = 10;
/// Several times the size of a 4,096-bit RSA key in PEM.
const KEY_BYTES_MAX: usize = 16 << 10;

impl CertAuthority for Daemon {
    async fn roots(&self, request: Request<v1::CertRootsRequest>) -> Reply<v1::CertRootsResponse> {
        let manager = self.manager()?;
        manager.workload_view().await?;
        let mut crls = String::new();
        if request.get_ref().with_crls {
            crls.extend(manager.workload_crls().await?.iter().map(|(_, crl)| crl.pem.as_str()));
        }
        Ok(Response::new(v1::CertRootsResponse {
            roots: manager.workload_roots().unwrap_or_default(),
            crls,
        }))
    }

    async fn status(
        &self,
        request: Request<v1::CertAuthorityRequest>,
    ) -> Reply<v1::CertAuthorityStatus> {
        self.ca_status(&request).await
    }

    async fn rotate(
        &self,
        request: Request<v1::RotateCertAuthorityRequest>,
    ) -> Reply<v1::CertAuthorityStatus> {
        let step = v1::CertRotation::try_from(request.get_ref().step);
        let change = match step.map_err(|_| Status::invalid_argument("unknown rotation step"))? {
            v1::CertRotation::Signer => CaChange::Signer,
            v1::CertRotation::Root => CaChange::Root,
            v1::CertRotation::Compromised => CaChange::Compromised,
            v1::CertRotation::Continue => CaChange::Continue,
            v1::CertRotation::Finish => CaChange::Finish,
            v1::CertRotation::Abort => CaChange::Abort,
        };
        let context = convert::request_context(&request);
        self.manager()?.change_workload_ca(&context, &change).await?;
        self.ca_status(&request).await
    }

    async fn request(
        &self,
        request: Request<v1::CertAuthorityRequest>,
    ) -> Reply<v1::CertAuthorityCsr> {
        let context = convert::request_context(&request);
        let csr = self.manager()?.request_workload_ca(&context).await?;
        Ok(Response::new(v1::CertAuthorityCsr { csr }))
    }

    async fn import(
        &self,
        mut request: Request<v1::ImportCertAuthorityRequest>,
    ) -> Reply<v1::CertAuthorityStatus> {
        let v1::ImportCertAuthorityRequest { chain, key } = std::mem::take(request.get_mut());
        let key = (!key.is_empty()).then(|| parse_key(&key)).transpose()?;
        let context = convert::request_context(&request);
        self.manager()?.change_workload_ca(&context, &CaChange::Import { chain, key }).await?;
        self.ca_status(&request).await
    }
}

impl Daemon {
    async fn ca_status<T>(&self, request: &Request<T>) -> Reply<v1::CertAuthorityStatus> {
        let (manager, view, permissions) = self.view_for(request).await?;
        Ok(Response::new(status(&view.state, &permissions, manager.wall_time())))
    }
}

fn parse_key(pem: &[u8]) -> Result<KeyDocument, Status> {
    let pem = Some(pem).filter(|pem| pem.len() <= KEY_BYTES_MAX);
    pem.and_then(|pem| KeyDocument::from_pem(str::from_utf8(pem).ok()?).ok()).ok_or_else(|| {
        Status::invalid_argument(
            "expected one unencrypted PKCS #8 key (BEGIN PRIVATE KEY); convert it with: openssl pkey -in FILE",
        )
    })
}

/// Describes the workload CAs and their rotation. Blockers that the caller may not see are counted,
/// but not listed.
fn status(state: &State, permissions: &Permissions, now: Timestamp) -> v1::CertAuthorityStatus {
    let Some(authority) = &state.workload().authority else {
        return v1::CertAuthorityStatus::default();
    };

    let mut cas = Vec::new();
    for ca in &authority.cas {
        let ca_state = if ca.id == authority.active || ca.id == authority.root().id {
            v1::CaState::Active
        } else if authority.is_next(ca) {
            v1::CaState::Next
        } else {
            v1::CaState::Retired
        };
        cas.push(v1::CaCert {
            id: ca.id.to_string(),
            is_root: ca.is_root(),
            subject: ca.subject.clone(),
            expires_at: ca.expiry_secs,
            state: ca_state.into(),
            has_key: state.workload().keys.contains_key(&ca.id),
        });
    }

    let phase = match authority.phase {
        Phase::Stable => v1::CertRotationPhase::None,
        Phase::Distributing { .. } => v1::CertRotationPhase::Distributing,
        Phase::Reissuing => v1::CertRotationPhase::Reissuing,
    };

    let blockers = state.rotation_blockers(now.secs());
    let visible =
        blockers.iter().filter(|blocker| permissions.may(Verb::See, Kind::Cert, &blocker.scope));
    v1::CertAuthorityStatus {
        cas,
        phase: phase.into(),
        waiting_for: visible.take(BLOCKERS_SHOWN).map(|blocker| blocker.text.clone()).collect(),
        waiting_count: saturate(blockers.len()),
        // The blockers that resolve themselves sort first, so this is set only if none is left.
        needs_operator: blockers.first().is_some_and(|blocker| blocker.needs_operator),
    }
}
