//! Signs certificates for workloads. Every API goes through [`Manager::sign_certificate`].

mod acme;
mod authority;
mod rate;
mod tasks;

use std::sync::Arc;

use coffer_core::access::{AccessRefusal, Permissions, RefusalKind, RequiredPermission};
use coffer_core::id::{ObjectId, ServiceId};
use coffer_core::keys::seal::{Plaintext, Sealed, wipe_stack};
use coffer_core::state::State;
use coffer_core::state::command::{Action, Refusal};
use coffer_core::workload::limits::SWEEP_BATCH;
use coffer_core::workload::{
    Authority, Ca, CertAction, CertificateRequest, DEFAULT_PROFILE, Owner, Record, Requester,
    Terms, Variables, Workload,
};
use coffer_memory::Guarded;
use coffer_os::per_key::PerKey;
use coffer_os::{accounting_uid, entropy};
use coffer_pki::acme::Problem;
use coffer_pki::key::KeyError;
use coffer_pki::workload::{LeafPlan, Name, Reason, Serial, SignError, Signer, SubjectKey, Usage};
use coffer_raft::View;
use tokio::sync::{Mutex, Semaphore};

use super::{CallError, Manager, RequestContext, SEAL_ATTEMPTS, ValueError};
pub use authority::CaChange;
use authority::SignedCrls;
use rate::SigningRates;
pub use tasks::TaskCertificate;

/// An error from an operation of the workload CA.
#[derive(Debug, thiserror::Error)]
pub enum CertError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Sign(#[from] SignError),
    #[error(transparent)]
    Acme(#[from] Problem),
}

impl From<AccessRefusal> for CertError {
    fn from(refusal: AccessRefusal) -> Self {
        Refusal::from(refusal).into()
    }
}

impl From<Refusal> for CertError {
    fn from(refusal: Refusal) -> Self {
        Self::Call(refusal.into())
    }
}

impl CertError {
    /// Returns whether a concurrent change caused the error, so that another attempt may succeed.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Call(CallError::Refused(refusal)) if refusal.needs_reseal())
            || matches!(self, Self::Value(ValueError::Epoch { .. }))
    }
}

/// A user's request for a certificate.
pub struct SignRequest {
    pub profile: String,
    pub key: SubjectKey,
    /// If empty, the profile's default names are used.
    pub names: Vec<Name>,
    /// The service's name, in lowercase.
    pub service: Option<String>,
    pub usage: Option<Usage>,
    pub ttl_secs: Option<u64>,
    /// Whether to adjust the request with `Profile::clamp_request`.
    pub fit_to_profile: bool,
}

/// A signed certificate. It must not leave the manager until its record is committed.
pub struct SignedCertificate {
    pub record: Record,
    pub leaf: String,
    /// The certificate followed by its chain.
    pub chain: String,
    pub roots: String,
    /// The signing CA and the path to its root, including the root.
    pub issuer_path: String,
    /// Whether the certificate expires early because its CA does.
    pub is_shortened: bool,
}

/// The workload CA's state that is local to this manager.
#[derive(Default)]
pub(super) struct SigningState {
    rates: SigningRates,
    nonces: acme::SeenNonces,
    /// Held while a service's shared certificate is renewed, which all its tasks ask for at once.
    renewing: PerKey<Option<ServiceId>, Mutex<()>>,
    /// Limits how many certificates are signed at once for the tasks of each team.
    teams: PerKey<String, Semaphore>,
    creating: Mutex<()>,
    crls: Arc<Mutex<Option<SignedCrls>>>,
}

/// Repeats an operation for as long as concurrent changes invalidate it, up to a limit.
pub(super) async fn retry_on_conflict<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, CertError>
where
    F: Future<Output = Result<T, CertError>>,
{
    let mut attempts = 0;
    loop {
        attempts += 1;
        match attempt().await {
            Err(error) if error.is_conflict() && attempts < SEAL_ATTEMPTS => {}
            other => return other,
        }
    }
}

fn require_authority(state: &State) -> Result<&Authority, AccessRefusal> {
    let authority = state.workload().authority.as_deref();
    authority.ok_or_else(|| {
        RefusalKind::NotFound.with_message("the workload CA has not been created yet")
    })
}

fn invalid(error: impl ToString) -> AccessRefusal {
    RefusalKind::Invalid.with_message(error.to_string())
}

impl Manager {
    /// Returns an up-to-date view in which the workload CA exists, creating it if necessary.
    pub async fn workload_view(&self) -> Result<View, CertError> {
        let view = self.read().await?;
        if view.state.workload().authority.is_some() {
            return Ok(view);
        }
        let _guard = self.signing.creating.lock().await;
        Box::pin(self.change_workload_ca(&RequestContext::default(), &CaChange::Create)).await?;
        Ok(self.read().await?)
    }

    /// Frees the quota of certificates in batches, and revokes them if a reason is given. Returns
    /// the index of the last change.
    pub async fn release_certificates(
        &self,
        context: &RequestContext,
        serials: &[Serial],
        reason: Option<Reason>,
    ) -> Result<u64, CallError> {
        let mut index = 0;
        for batch in serials.chunks(SWEEP_BATCH) {
            let action = Action::Cert(CertAction::Release(batch.to_vec(), reason));
            index = self.act_for(context.clone(), action).await?.index;
        }
        Ok(index)
    }

    /// Signs and records a certificate for a user.
    pub async fn sign_for_user(
        &self,
        context: &RequestContext,
        params: &SignRequest,
    ) -> Result<SignedCertificate, CertError> {
        let mut is_first = true;
        retry_on_conflict(|| self.try_sign_for_user(context, params, std::mem::take(&mut is_first)))
            .await
    }

    async fn try_sign_for_user(
        &self,
        context: &RequestContext,
        params: &SignRequest,
        may_be_stale: bool,
    ) -> Result<SignedCertificate, CertError> {
        let sign = |view: View| {
            let request = self.build_user_request(&view.state, context, params)?;
            self.sign_certificate(&view.state, &request, &params.key)
        };
        // Applying the record checks everything again, so only a refusal needs the latest state.
        let signed = match may_be_stale.then(|| sign(self.consensus.view()).ok()).flatten() {
            Some(signed) => signed,
            None => sign(Box::pin(self.workload_view()).await?)?,
        };
        let action = CertAction::Record(Box::new(signed.record.clone()), None);
        self.act_for(context.clone(), Action::Cert(action)).await?;
        Ok(signed)
    }

    /// Authorizes a user's request, and fills in its owner and the profile's defaults.
    fn build_user_request(
        &self,
        state: &State,
        context: &RequestContext,
        params: &SignRequest,
    ) -> Result<CertificateRequest, AccessRefusal> {
        let permissions = self.permissions(state, context);
        let profile = state.workload().profile(&params.profile);
        let service =
            params.service.clone().or_else(|| profile.as_ref().ok()?.service_for(&params.names));

        let mut required = RequiredPermission::to_certify(&params.profile, service.as_deref());
        let authorization = required.try_for_each(|permission| permissions.require(&permission));
        // Report a denial first, because other errors reveal whether a profile exists and what it
        // allows. That is public only for the default profile, whose denial is reported below.
        if params.profile != DEFAULT_PROFILE {
            authorization.clone()?;
        }
        let profile = profile?;

        let variables = Variables { service: service.clone(), ..Variables::default() };
        let request = CertificateRequest {
            profile: params.profile.clone(),
            requester: Requester::User,
            owner: owner_of(context, &permissions),
            names: if params.names.is_empty() {
                profile.default_names(&variables)
            } else {
                params.names.clone()
            },
            variables,
            usage: params.usage,
            ttl_secs: params.ttl_secs,
            replaces: None,
        };
        let request = if params.fit_to_profile { profile.clamp_request(request) } else { request };

        // For the default profile, a violation of it is more helpful to report than the denial.
        match authorization {
            Ok(()) => Ok(request),
            Err(denied) => Err(profile.check_request(&request).err().unwrap_or(denied)),
        }
    }

    /// Checks a request against its profile and its requester's limits, and signs it.
    pub fn sign_certificate(
        &self,
        state: &State,
        request: &CertificateRequest,
        key: &SubjectKey,
    ) -> Result<SignedCertificate, CertError> {
        let authority = require_authority(state)?;
        let now = self.wall_time();
        let profile = state.workload().profile(&request.profile)?;
        let terms = profile.check_request(request)?;

        // The expiry is known once the certificate is signed, and the index once it is recorded.
        let mut record = Record {
            serial: Serial::for_workload(entropy::random()),
            issuer: authority.active,
            key: key.digest(),
            request: CertificateRequest { usage: Some(terms.usage), ..request.clone() },
            profile_version: profile.version,
            issued_secs: now.secs(),
            expiry_secs: 0,
            index: 0,
            revoked: None,
            is_replaced: false,
            is_archived: false,
            charge: state.charge_for(request),
        };

        state.workload().records.require_capacity(&record)?;
        self.signing.rates.take(request, profile.per_hour(), now)?;

        // ACME's `notAfter` is the last valid second, whereas a lifetime ends just before it, so a
        // lifetime that an ACME client requested needs one more second.
        let has_not_after =
            matches!(request.requester, Requester::Acme { .. }) && request.ttl_secs.is_some();
        let plan = LeafPlan {
            ttl_secs: terms.ttl_secs + u64::from(has_not_after),
            ..leaf_plan(&record, &terms)
        };
        let leaf =
            self.with_signer(state, authority.signer(), |signer| signer.issue_leaf(&plan, key))?;
        record.expiry_secs = leaf.not_after_secs;

        let chain = authority.chain(&leaf.pem, authority.signer());
        let roots = authority.bundle();
        let issuer_path = authority.path(authority.signer());
        let is_shortened = leaf.is_shortened;
        Ok(SignedCertificate { record, leaf: leaf.pem, chain, roots, issuer_path, is_shortened })
    }

    fn with_signer<T>(
        &self,
        state: &State,
        ca: &Ca,
        sign: impl FnOnce(&Signer<'_>) -> Result<T, SignError>,
    ) -> Result<T, CertError> {
        let key = self.open_workload_key(state, ca.id)?;
        Ok(sign_with(&require_authority(state)?.path(ca), key.expose(), sign)?)
    }

    /// Seals a key for `Workload::keys`, under a new ID.
    pub(super) fn seal_workload_key(&self, state: &State, key: &[u8]) -> (ObjectId, Sealed) {
        let id = ObjectId::from_entropy(entropy::random());
        let context = Workload::seal_context(self.membership.cluster, id);
        let value = Plaintext::new(key.to_vec());
        (id, self.seal_value(state, &context, &value))
    }

    pub(super) fn open_workload_key(
        &self,
        state: &State,
        id: ObjectId,
    ) -> Result<Plaintext, CertError> {
        let context = Workload::seal_context(self.membership.cluster, id);
        Ok(self.open_plain(&context, sealed_key(state, id)?)?)
    }

    fn open_shared_key(&self, state: &State, id: ObjectId) -> Result<Guarded, CertError> {
        let context = Workload::seal_context(self.membership.cluster, id);
        Ok(self.open_guarded(&context, sealed_key(state, id)?)?)
    }
}

/// Returns the name whose quota a user's certificate counts against. It is empty for root.
fn owner_of(context: &RequestContext, permissions: &Permissions) -> String {
    match (permissions.identity(), &context.actor) {
        (Some(identity), _) => Owner::User(identity.name.as_str()).to_string(),
        (None, Some(actor)) if actor.client.is_some() => Owner::User("tls-ca").to_string(),
        (None, Some(actor)) if !permissions.is_root() => {
            Owner::User(&format!("#{}", accounting_uid(actor.uid))).to_string()
        }
        (None, _) => String::new(),
    }
}

fn leaf_plan<'a>(record: &'a Record, terms: &'a Terms) -> LeafPlan<'a> {
    LeafPlan {
        serial: record.serial,
        now_secs: record.issued_secs,
        ttl_secs: terms.ttl_secs,
        names: &record.request.names,
        uri: terms.uri.as_deref(),
        common_name: terms.common_name.as_deref(),
        usage: terms.usage,
    }
}

fn sealed_key(state: &State, id: ObjectId) -> Result<&Sealed, AccessRefusal> {
    let key = state.workload().keys.get(&id).map(|key| &key.sealed);
    key.ok_or_else(|| invalid("the cluster does not have the root's key: have its owner sign a new CA (coffer cert ca request), and import that"))
}

/// Uses a CA's key, and then wipes the copies that signing leaves on the stack.
fn sign_with<T>(
    path: &str,
    key: &[u8],
    sign: impl FnOnce(&Signer<'_>) -> Result<T, SignError>,
) -> Result<T, SignError> {
    let signed = Signer::new(path, key, &entropy::source()).and_then(|signer| sign(&signer));
    wipe_stack();
    signed
}
