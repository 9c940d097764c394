//! Handles JWT and token logins, and manages JWT issuers. An unauthenticated caller can neither
//! write to the Raft log nor use up an identity's rate limit.

use std::net::IpAddr;
use std::sync::Arc;

use coffer_core::access::{
    AccessRefusal, Issuer, IssuerKind, IssuerName, JwtEntry, JwtRequest, Policy, PolicyChange,
    RefusalKind, SessionChange, TokenDigest, audit_note, bearer_key,
};
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::state::State;
use coffer_core::state::command::{Action, Refusal};
use coffer_pki::access_token::AccessToken;
use coffer_pki::jwt::{self, Claims, ExpectedClaims, Jwt, JwtError};
use coffer_pki::public::KeyDigest;
use coffer_pki::token::RootDigest;
use coffer_raft::Freshness;

use super::access::limit_key;
use super::issuer_keys::{self, FetchError};
use super::rate_limit::RateLimitKind;
use super::{CallError, Manager, RequestContext};

/// An error from a JWT login.
#[derive(Debug, thiserror::Error)]
pub enum JwtLoginError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Jwt(#[from] JwtError),
    #[error(
        "no login is configured for JWTs from {0}. An admin can add one: coffer access trust --help"
    )]
    UnknownIssuer(String),
    #[error(
        "this manager cannot fetch the keys of issuer {0} right now. Try again; an admin can see the cause with 'coffer access issuer ls'"
    )]
    NoKeys(IssuerName),
    #[error(
        "{reason}. A pod's default token does not work here. Add this to the pod's volumes, mount it at /var/run/secrets/coffer, and log in with the file jwt in it: {{name: coffer, projected: {{sources: [{{serviceAccountToken: {{path: jwt, audience: \"{audience}\", expirationSeconds: 600}}}}]}}}}"
    )]
    PodToken { reason: JwtError, audience: String },
    #[error("cannot log in through {issuer}: {reason}")]
    Provider { issuer: IssuerName, reason: String },
    #[error("the login has not been approved yet")]
    Pending { slows_down: bool },
}

/// An error from adding an issuer.
#[derive(Debug, thiserror::Error)]
pub enum SetIssuerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot fetch the keys of this issuer")]
    Fetch(#[from] FetchError),
}

impl From<AccessRefusal> for CallError {
    fn from(refusal: AccessRefusal) -> Self {
        Refusal::from(refusal).into()
    }
}

impl Manager {
    /// Returns the number of an issuer's keys that this manager can use, and the error from the
    /// last fetch if it failed.
    pub fn issuer_status(&self, policy: &Policy, issuer: &Arc<Issuer>) -> (usize, Option<String>) {
        self.issuer_keys.status(policy, issuer)
    }

    /// Adds or replaces an issuer after fetching its keys. The caller is authorized before any
    /// connection is made. Returns the index of the log entry.
    pub async fn set_issuer(
        &self,
        context: RequestContext,
        issuer: Issuer,
    ) -> Result<u64, SetIssuerError> {
        let issuer = Arc::new(issuer);
        let change = PolicyChange::SetIssuer(Arc::clone(&issuer));
        let action = Action::Access(change.clone());
        self.check_permission(&context, &action).await?;

        // Do not contact the issuer for a change that would be refused.
        let state = self.read().await?.state;
        state.policy().with_change(&change, self.now()).map_err(CallError::from)?;
        state.require_client_secrets(&change).map_err(CallError::from)?;
        drop(state);

        // An issuer whose keys are configured has nothing to fetch.
        let fetched = if issuer.keys.is_none() {
            Some(issuer_keys::fetch(&issuer, self.outbound()).await?)
        } else {
            None
        };

        let index = self.act_for(context, action).await?.index;

        // Cache the fetched keys, unless another change has already replaced the issuer.
        let view = self.read_as(Freshness::AtLeast(index)).await?;
        let policy = view.state.policy();
        if let Some(fetched) = fetched
            && let Some(stored) = policy.issuer(&issuer.name)
            && *stored == issuer
        {
            self.issuer_keys.insert(policy, stored, fetched);
        }
        Ok(index)
    }

    /// Creates a session from a program's JWT. `per_jwt` limits reuse of the JWT. Returns the index
    /// of the log entry.
    pub async fn log_in_by_jwt(
        &self,
        context: RequestContext,
        text: &str,
        request: &JwtRequest<'_>,
        per_jwt: RateLimitKind,
    ) -> Result<u64, JwtLoginError> {
        let jwt = Jwt::parse(text)?;
        let view = self.read().await?;
        let policy = view.state.policy();

        let entry = self.verify_with_any_issuer(policy, &jwt, request, &context).await?;
        Ok(self.complete_jwt_login(context, policy, entry, jwt.digest(), per_jwt).await?)
    }

    /// Tries every issuer that has the JWT's issuer URL. Kubernetes clusters often share a URL, and
    /// can only be told apart by their keys.
    async fn verify_with_any_issuer(
        &self,
        policy: &Policy,
        jwt: &Jwt<'_>,
        request: &JwtRequest<'_>,
        context: &RequestContext,
    ) -> Result<JwtEntry, JwtLoginError> {
        let mut failure = None;
        for issuer in policy.issuers() {
            if issuer.url.as_str() != jwt.claimed_issuer() || issuer.client.is_some() {
                continue;
            }
            match self.verify_jwt_login(policy, issuer, jwt, request, context).await {
                Ok(entry) => return Ok(entry),
                // Prefer the error from an issuer that has signed the JWT.
                Err(JwtLoginError::Jwt(JwtError::UnknownKey | JwtError::Signature))
                    if failure.is_some() => {}
                Err(error) => failure = Some(error),
            }
        }
        Err(failure
            .unwrap_or_else(|| JwtLoginError::UnknownIssuer(jwt::quoted(jwt.claimed_issuer()))))
    }

    async fn verify_jwt_login(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        jwt: &Jwt<'_>,
        request: &JwtRequest<'_>,
        context: &RequestContext,
    ) -> Result<JwtEntry, JwtLoginError> {
        let claims = match self.verify_jwt(policy, issuer, jwt, None).await {
            Err(JwtLoginError::Jwt(
                reason @ (JwtError::Audience(_) | JwtError::Party(_) | JwtError::Lifetime),
            )) if issuer.kind == IssuerKind::Kubernetes => {
                let audience = jwt::audience(self.membership.cluster.as_str());
                return Err(JwtLoginError::PodToken { reason, audience });
            }
            verified => verified?,
        };
        context.add_audit_note(&audit_note(&claims));
        Ok(policy.entry_for(issuer, &claims, request, self.now()).map_err(CallError::from)?)
    }

    /// Verifies a JWT, and fetches the issuer's keys again if none of them has signed it.
    pub(super) async fn verify_jwt<'a>(
        &self,
        policy: &Policy,
        issuer: &Arc<Issuer>,
        jwt: &'a Jwt<'_>,
        nonce: Option<&KeyDigest>,
    ) -> Result<Claims<'a>, JwtLoginError> {
        let audience = self.expected_audience(jwt);
        let expected = ExpectedClaims {
            issuer: issuer.url.as_str(),
            audience: issuer.client.as_ref().map_or(&audience, |client| &client.id),
            other_audiences: &issuer.audiences,
            nonce,
        };

        let verify = async |force_refresh| {
            let keys =
                self.issuer_keys.get_or_fetch(policy, issuer, force_refresh, self.outbound()).await;
            let keys = keys.ok_or_else(|| JwtLoginError::NoKeys(issuer.name.clone()))?;
            Ok::<_, JwtLoginError>(jwt.verify(&keys, expected, self.wall_time().secs()))
        };
        match verify(false).await? {
            Err(JwtError::UnknownKey | JwtError::Signature) => Ok(verify(true).await??),
            verified => Ok(verified?),
        }
    }

    /// Returns the audience that names the API root if the JWT claims it, and otherwise the one
    /// that names the cluster.
    fn expected_audience(&self, jwt: &Jwt<'_>) -> String {
        let root = self.consensus.with_state(|state| {
            Some(RootDigest::of(&state.cluster()?.api_root.as_ref()?.certificate))
        });
        match root.as_ref().map(coffer_pki::login::audience) {
            Some(audience) if jwt.claims_audience(&audience) => audience,
            _ => jwt::audience(self.membership.cluster.as_str()),
        }
    }

    pub(super) async fn complete_jwt_login(
        &self,
        context: RequestContext,
        policy: &Policy,
        entry: JwtEntry,
        jwt_digest: [u8; 32],
        per_jwt: RateLimitKind,
    ) -> Result<u64, CallError> {
        // An issuer can delay its response until it has been replaced by one with the same name.
        let name = entry.login.issuer();
        if self.consensus.with_state(|state| state.policy().issuer(name) != policy.issuer(name)) {
            let text = format!("the issuer {name} changed during this login. Log in again");
            return Err(RefusalKind::Denied.with_message(text).into());
        }
        let identity = policy.identity_for_jwt(&entry, self.now())?;
        // Apply the per-JWT limit first, so that a looping job or a stolen JWT cannot use up the
        // allowance of the identity's other jobs.
        self.charge_rate_limit(per_jwt, LimitKey::Client(jwt_digest))?;
        let kind = RateLimitKind::logins(!policy.is_for_people(entry.login.issuer()));
        self.charge_rate_limit(kind, LimitKey::Identity(identity.id))?;
        self.propose_login(context, policy, PolicyChange::JwtLogin(Box::new(entry))).await
    }

    /// Creates a session from a program's access token. Returns the index of the log entry.
    pub async fn log_in_by_token(
        &self,
        context: RequestContext,
        session: KeyDigest,
        from: IpAddr,
        token: &AccessToken,
    ) -> Result<u64, CallError> {
        let token = TokenDigest(token.digest());
        let view = self.read().await?;
        let policy = view.state.policy();
        let (identity, _) = policy.token_owner(token, from, self.now())?;
        self.charge_rate_limit(RateLimitKind::ProgramLogins, LimitKey::Identity(identity.id))?;
        let change = PolicyChange::TokenLogin { session, token, from, is_extensible: false };
        self.propose_login(context, policy, change).await
    }

    /// Creates a session from an identity's name and access token, which Vault's AppRole login
    /// calls the role ID and secret ID. The name is never looked up and every mismatch gets the
    /// same error, so a caller cannot discover which identities exist.
    pub async fn log_in_by_role(
        &self,
        context: RequestContext,
        session: KeyDigest,
        from: IpAddr,
        role: &str,
        secret: &str,
    ) -> Result<u64, CallError> {
        let invalid = || RefusalKind::Denied.with_message("invalid role or secret ID");
        let token = TokenDigest(*bearer_key(secret).ok_or_else(invalid)?.bytes());
        let view = self.read().await?;
        let policy = view.state.policy();
        let (identity, _) = policy.token_owner(token, from, self.now()).map_err(|cause| {
            context.add_audit_note(&cause.text);
            invalid()
        })?;
        if !identity.name.as_str().eq_ignore_ascii_case(role) {
            context.add_audit_note(&format!("the token {token} belongs to {}", identity.name));
            return Err(invalid().into());
        }
        self.charge_rate_limit(RateLimitKind::ProgramLogins, LimitKey::Identity(identity.id))?;
        let change = PolicyChange::TokenLogin { session, token, from, is_extensible: true };
        self.propose_login(context, policy, change).await
    }

    /// Renews the caller's session or creates a child of it. Returns the index of the log entry.
    pub async fn change_session(
        &self,
        context: RequestContext,
        state: &State,
        change: SessionChange,
    ) -> Result<u64, CallError> {
        let permissions = self.permissions(state, &context);
        if let Some((identity, session)) =
            limit_key(&context, &permissions).zip(permissions.session())
        {
            let root = LimitKey::Client(*state.policy().root_ancestor(session.key).bytes());
            self.rate_limits.take_session_change(root, identity, self.now().secs())?;
        }
        self.propose_login(context, state.policy(), PolicyChange::Session(change)).await
    }

    /// Checks a login against the current policy, and proposes it only if the policy allows it.
    pub(super) async fn propose_login(
        &self,
        context: RequestContext,
        policy: &Policy,
        change: PolicyChange,
    ) -> Result<u64, CallError> {
        policy.with_change(&change, self.now())?;
        Ok(self.act_for(context, Action::Access(change)).await?.index)
    }
}
