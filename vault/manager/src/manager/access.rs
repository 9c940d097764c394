//! Handles access control requests: logging in, managing the API root certificate that clients pin,
//! and reading secret values.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_core::access::{CodeDigest, Permissions, PolicyChange, RefusalKind};
use coffer_core::cluster::{ApiRoot, Cluster};
use coffer_core::keys::seal::{Kind, Plaintext};
use coffer_core::kv::ValueTooLarge;
use coffer_core::limits::PAGE_BYTES_MAX;
use coffer_core::node::connection_slots::LimitKey;
use coffer_core::secret::{Class, Secret, Version, VersionRef};
use coffer_core::state::State;
use coffer_core::state::command::{Action, ClusterAction, Refusal};
use coffer_core::time::{Timestamp, format_approximate_duration};
use coffer_memory::Guarded;
use coffer_os::{accounting_uid, entropy};
use coffer_pki::key::{KeyDocument, KeyError, SigningKey};
use coffer_pki::login::{IssueError, IssueParams};
use coffer_pki::public::KeyDigest;
use coffer_pki::ssh::Fingerprint;
use coffer_pki::token::TokenSecret;
use coffer_raft::Freshness;

use super::rate_limit::RateLimitKind;
use super::{CallError, Manager, RequestContext, ValueError};

/// An error from obtaining a key, certificate or value for an API client.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    TooLarge(#[from] ValueTooLarge),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error("the existing secrets were restored, but creating the others failed: {0}")]
    PartlyRestored(CallError),
}

/// A decrypted version of a secret, as returned to a caller.
pub struct ReadValue {
    pub secret: Arc<Secret>,
    pub number: u32,
    pub value: Guarded,
}

/// A rate limit charge for comparing a value with a secret. It counts as a wrong guess unless it is
/// refunded.
#[must_use]
pub struct GuessCharge<'a> {
    manager: &'a Manager,
    key: Option<LimitKey>,
}

impl GuessCharge<'_> {
    /// Refunds the charge. Call this if the value matched the current version, or was stored as a
    /// new version and so appears in the audit log.
    pub fn refund(self) {
        if let Some(key) = self.key {
            self.manager.rate_limits.refund(RateLimitKind::Guesses, key);
        }
    }
}

/// Returns the rate limit key for a call, or `None` for root and the cluster itself.
pub(super) fn limit_key(context: &RequestContext, permissions: &Permissions) -> Option<LimitKey> {
    let actor = context.actor.as_ref().filter(|_| !permissions.is_root())?;
    let user = || LimitKey::User(accounting_uid(actor.uid));
    Some(permissions.identity().map_or_else(user, |identity| LimitKey::Identity(identity.id)))
}

impl Manager {
    /// Audits a read, and then returns as many of the requested values as fit in one response,
    /// along with a log index that includes the read. `freshness` must give a linearizable view.
    pub async fn read_values(
        &self,
        context: RequestContext,
        freshness: Freshness,
        requested: &[(String, VersionRef)],
    ) -> Result<(Vec<ReadValue>, u64), AccessError> {
        let view = self.read_as(freshness).await?;
        let permissions = self.permissions(&view.state, &context);

        let resolved = resolve_page(&view.state, &permissions, requested)?;

        // Nothing is decrypted before the read is audited. A version is listed only once.
        let mut unique = BTreeSet::new();
        let versions = resolved.iter().map(|(secret, version)| (secret.id, version.number));
        let versions: Vec<_> = versions.filter(|version| unique.insert(*version)).collect();
        let index = self.record_read(context, &view.state, &permissions, versions).await?;

        let mut values = Vec::with_capacity(resolved.len());
        for (secret, version) in resolved {
            let value = self.open_version(Class::Secret, secret.id, version)?;
            values.push(ReadValue { secret: Arc::clone(secret), number: version.number, value });
        }
        Ok((values, index))
    }

    /// Returns the digest under which the cluster stores an invitation code.
    pub fn code_digest(&self, code: &TokenSecret) -> CodeDigest {
        CodeDigest(code.digest(self.membership.cluster.as_str()))
    }

    /// Creates a session for a session key that was signed with an SSH key. Attempts with an
    /// unknown SSH key are rejected without writing to the Raft log.
    pub async fn log_in(
        &self,
        context: RequestContext,
        session: KeyDigest,
        fingerprint: Fingerprint,
        code: Option<&TokenSecret>,
    ) -> Result<u64, CallError> {
        let code = code.map(|code| self.code_digest(code));
        let view = self.read().await?;
        let change = PolicyChange::Login { session, by: fingerprint, code };
        let policy = view.state.policy();
        let identity =
            policy.identity_for_ssh_key(fingerprint, code, self.now()).map_err(Refusal::from)?;
        self.charge_rate_limit(RateLimitKind::Logins, LimitKey::Identity(identity.id))?;
        self.propose_login(context, policy, change).await
    }

    /// Charges the caller for one guess before a value is compared with a secret's current version.
    /// The charge is made in advance, because a caller who disconnects early can still learn the
    /// result.
    pub fn charge_guess(
        &self,
        context: &RequestContext,
        permissions: &Permissions,
    ) -> Result<GuessCharge<'_>, CallError> {
        let key = limit_key(context, permissions);
        key.map_or(Ok(()), |key| self.charge_rate_limit(RateLimitKind::Guesses, key))?;
        Ok(GuessCharge { manager: self, key })
    }

    /// Returns the caller's remaining allowance for each rate limit. Root has no limits.
    pub fn remaining_allowances(
        &self,
        context: &RequestContext,
        permissions: &Permissions,
    ) -> Vec<(RateLimitKind, u64)> {
        let is_program = |key| self.consensus.with_state(|state| state.policy().is_program(key));
        let is_program = permissions.session().is_some_and(|session| is_program(&session.key));
        let kinds =
            [RateLimitKind::Reads, RateLimitKind::logins(is_program), RateLimitKind::Guesses];
        let remaining = |key| {
            kinds.map(|kind| (kind, self.rate_limits.remaining(kind, key, self.now().secs())))
        };
        limit_key(context, permissions).into_iter().flat_map(remaining).collect()
    }

    pub(super) fn charge_rate_limit(
        &self,
        kind: RateLimitKind,
        key: LimitKey,
    ) -> Result<(), CallError> {
        Ok(self.rate_limits.take(kind, key, self.now().secs()).map_err(Refusal::from)?)
    }

    /// Returns the API root certificate, creating it on first use.
    pub async fn api_root(&self) -> Result<String, AccessError> {
        loop {
            let view = self.read().await?;
            if let Some(root) = view.state.cluster().and_then(|cluster| cluster.api_root.as_ref()) {
                return Ok(root.certificate.clone());
            }
            self.set_api_root(RequestContext::default(), false).await?;
        }
    }

    /// Generates an API root certificate and key, either for the first time or to replace the
    /// current ones.
    pub async fn set_api_root(
        &self,
        context: RequestContext,
        replaces: bool,
    ) -> Result<(), AccessError> {
        let cluster = self.membership.cluster;
        let random = entropy::source();
        let document = KeyDocument::generate(&random)?;
        let certificate = issue_params(self.wall_time())
            .issue_api_root(cluster.as_str(), &SigningKey::parse(document.expose(), &random)?)?;

        let value = Plaintext::new(document.expose().to_vec());
        let action = |key| {
            let root = ApiRoot { certificate: certificate.clone(), key, is_exposed: false };
            Action::Cluster(ClusterAction::SetApiRoot(root, replaces))
        };
        Ok(self.act_with_sealed(context, Kind::ApiRootKey, &value, action).await?)
    }

    /// Generates this manager's API server key, and a DER certificate for it that is valid for
    /// `names`.
    pub fn api_certificate(
        &self,
        cluster: &Cluster,
        names: &[String],
    ) -> Result<(KeyDocument, Vec<u8>), AccessError> {
        let random = entropy::source();
        let root_key =
            SigningKey::parse(self.open_internal(cluster, Kind::ApiRootKey)?.expose(), &random)?;
        let document = KeyDocument::generate(&random)?;
        let public_key = SigningKey::parse(document.expose(), &random)?.public_key();
        let params = issue_params(self.wall_time());
        let certificate =
            params.issue_server(names, &public_key, cluster.id.as_str(), &root_key)?;
        Ok((document, certificate))
    }

    /// Rejects a change whose audit record could be lost, because its caller has made too many.
    pub(super) fn require_audit_space(
        &self,
        context: &RequestContext,
        permissions: &Permissions,
        action: &Action,
    ) -> Result<(), Refusal> {
        let actor = context.actor.as_ref().filter(|_| !permissions.is_root());
        let Some(delay) = actor.and_then(|actor| self.audit.delay_for(actor, permissions)) else {
            return Ok(());
        };
        // A thief must not be able to keep the owner from revoking a token.
        if let Action::Access(change) = action
            && self.consensus.with_state(|state| state.policy().is_revocation(change))
        {
            return Ok(());
        }
        let delay = format_approximate_duration(delay.as_secs().max(1));
        Err(RefusalKind::Full.with_message(format!(
            "your changes are filling the audit log: try again in {delay}, or ask an operator to raise --audit-max-bytes"
)).into())
    }
}

/// Looks up as many of the requested versions as fit in one response, but at least one.
fn resolve_page<'a>(
    state: &'a State,
    permissions: &Permissions,
    requested: &[(String, VersionRef)],
) -> Result<Vec<(&'a Arc<Secret>, &'a Version)>, Refusal> {
    let mut resolved = Vec::new();
    let mut bytes = 0;
    for (reference, version) in requested {
        let secret = permissions.find_secret(state, Class::Secret, reference)?;
        let version = secret.resolve(version).ok_or_else(|| Refusal::NoVersion {
            kind: Class::Secret.into(),
            name: secret.name.clone(),
            version: version.clone(),
        })?;
        bytes += version.sealed.value_len() + secret.name.as_str().len();
        if bytes > PAGE_BYTES_MAX / 2 && !resolved.is_empty() {
            break;
        }
        resolved.push((secret, version));
    }
    Ok(resolved)
}

fn issue_params(now: Timestamp) -> IssueParams {
    IssueParams { now_secs: now.secs(), serial: entropy::random() }
}
