//! Admits nodes and issues their certificates. Any manager can do this, because the sealed root key
//! is in the state. A certificate takes effect once it is committed.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::Cluster;
use coffer_core::cluster::join_token::{JoinTokenStatus, TokenDigest};
use coffer_core::cluster::reenrollment::{ReenrollmentExpired, may_reenroll};
use coffer_core::cluster::restore::{ClaimError, RestoreChange};
use coffer_core::feature::Level;
use coffer_core::id::{NodeId, TokenId};
use coffer_core::keys::seal::{Kind, Plaintext};
use coffer_core::node::{Availability, Engine, KeyPin, Node, Role};
use coffer_core::state::command::{Action, ClusterAction, Issued, NodeAction, ObjectKind, Refusal};
use coffer_core::time::Timestamp;
use coffer_os::entropy;
use coffer_pki::csr::{self, CsrError};
use coffer_pki::external::RequestedIdentity;
use coffer_pki::identity::{Claim, IdentityError};
use coffer_pki::key::{KeyError, SigningKey};
use coffer_pki::leaf::{LIFETIME_DEFAULT_SECS, LeafError, LeafPlan, issue_leaf};
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_pki::public::{KeyDigest, PublicKey};
use coffer_pki::rollover::is_key_trusted;
use coffer_pki::token::{JoinToken, RootDigest, TokenSecret};
use coffer_raft::{ProposeError, View};
use coffer_tls::Tls;
use tokio::time::timeout;

use super::external_ca::{self, ExternalError};
use super::init::new_node;
use super::{CallError, Manager, RequestContext, SEAL_ATTEMPTS, ValueError};
use crate::client::ca::RecordClaim;

/// How long to wait for the manager join token to be rotated after a manager leaves.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);

/// An error from admitting a node or renewing its certificate.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// Matches Swarm's message, which never reveals which part of a token was wrong.
    #[error("A valid join token is necessary to join this cluster")]
    Token,
    #[error("invalid certificate request: {0}")]
    Csr(#[from] CsrError),
    #[error("the key in the certificate request belongs to another node")]
    KeyTaken,
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("this node renewed its certificate too often: try again in ten minutes")]
    TooOften,
    #[error(
        "this is a manager token, but a Docker Engine can only join as a worker. Get the worker token with: coffer cluster join-token worker"
    )]
    Engine,
    #[error(transparent)]
    TooLate(#[from] ReenrollmentExpired),
    #[error(
        "node {0} was a manager when it last connected, and someone else may have its old disk. To let it return, run this on a manager: coffer node reenroll {0}"
    )]
    WasManager(NodeId),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    External(#[from] ExternalError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Claim(#[from] ClaimError),
}

/// An error from issuing a certificate.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("cannot parse the root key")]
    Key(#[from] KeyError),
    #[error(transparent)]
    Leaf(#[from] LeafError),
    #[error("the new certificate is not valid PEM")]
    Pem(#[from] PemError),
    #[error("cannot parse the new certificate")]
    Identity(#[from] IdentityError),
    #[error("cannot create a certificate request")]
    Request(#[from] csr::CreateCsrError),
}

/// Converts a node role to a certificate role.
fn certificate_role(role: Role) -> coffer_pki::leaf::Role {
    match role {
        Role::Worker => coffer_pki::leaf::Role::Worker,
        Role::Manager => coffer_pki::leaf::Role::Manager,
    }
}

/// A node's request to join.
pub struct Applicant<'a> {
    /// The node's certificate signing request.
    pub request: &'a [u8],
    pub token: &'a str,
    pub availability: Availability,
    /// The feature level that the node supports, or `None` for a stock Docker Engine.
    pub level: Option<Level>,
    pub claim: Option<RecordClaim>,
}

/// The role and identity that a valid join token grants.
struct JoinGrant {
    role: Role,
    /// The token's ID, unless it is one of the two default tokens.
    token: Option<TokenId>,
    /// The node being re-enrolled, or `None` for a new node.
    returning: Option<NodeId>,
}

/// Logs why a token was rejected. The caller gets the same error as for an unknown token.
fn refuse_token(refusal: &Refusal) -> AdmitError {
    tracing::warn!("join refused: {refusal}");
    AdmitError::Token
}

/// Rejects an unusable token early, to keep the request out of the Raft log. The authoritative
/// check happens when the entry is applied, using the entry's timestamp.
fn require_usable_token(view: &View, id: Option<TokenId>) -> Result<(), AdmitError> {
    let Some(token) = id.and_then(|id| view.state.tokens().get(id)) else { return Ok(()) };
    match token.status(view.state.clock()) {
        JoinTokenStatus::Valid => Ok(()),
        status => Err(refuse_token(&Refusal::TokenInvalid { id: token.id, status })),
    }
}

/// Returns the lifetime of newly issued node certificates.
pub fn certificate_lifetime_secs(cluster: &Cluster) -> u64 {
    cluster.roots.lifetime_secs.unwrap_or(LIFETIME_DEFAULT_SECS)
}

/// Signs a node certificate with the key of the current signing root.
pub(super) fn issue(
    cluster: &Cluster,
    root_key: &[u8],
    node: NodeId,
    role: Role,
    public_key: &PublicKey,
    now: Timestamp,
) -> Result<Issued, IssueError> {
    let random = entropy::source();
    let key = SigningKey::parse(root_key, &random)?;
    let plan = LeafPlan {
        cluster: cluster.id.as_str(),
        node: node.as_str(),
        role: certificate_role(role),
        now_secs: now.secs(),
        lifetime_secs: certificate_lifetime_secs(cluster),
        serial: entropy::random(),
    };
    let certificate = issue_leaf(&plan, public_key, cluster.signer().certificate, &key)?;
    build_issued_chain(cluster, certificate, role, public_key)
}

/// Builds the chain that is sent to the node and stored in its record. It consists of the node's
/// certificate, followed by the cross-signed certificates that link the current root to earlier
/// ones.
fn build_issued_chain(
    cluster: &Cluster,
    mut certificate: String,
    role: Role,
    public_key: &PublicKey,
) -> Result<Issued, IssueError> {
    let der = pem_to_der(&certificate)?;
    let claim = Claim::from_der(der.first().map_or(&[], Vec::as_slice))?;
    let pin = KeyPin(*public_key.digest().bytes());
    certificate.extend(cluster.cross_signed_certificates());
    let expiry_secs = claim.not_after_secs;
    let issuer = cluster.signer().generation;
    Ok(Issued { pin, certificate, expiry_secs, role, request: Vec::new(), issuer })
}

/// Like `issue`, but uses an external CA. `tls` is `None` if this node has no certificate yet.
pub(super) async fn issue_externally(
    cluster: &Cluster,
    tls: Option<&Tls>,
    node: NodeId,
    role: Role,
    request: &[u8],
    public_key: &PublicKey,
) -> Result<Issued, AdmitError> {
    let cluster_id = cluster.id.as_str();
    let node = node.as_str();
    let identity = RequestedIdentity { cluster: cluster_id, node, role: certificate_role(role) };
    let certificate =
        external_ca::sign(&cluster.signer(), tls, &identity, request, public_key).await?;
    Ok(build_issued_chain(cluster, certificate, role, public_key)?)
}

impl Manager {
    /// Admits a node that presents a valid token, and gives it an ID and a certificate. A retry
    /// with the same key returns the same node.
    pub async fn admit(&self, applicant: Applicant<'_>) -> Result<NodeId, AdmitError> {
        let Applicant { request, token, availability, level, claim } = applicant;
        let public_key = csr::read(request)?;
        let view = self.wait_for_token_rotation().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;

        let grant = self.verify_join_token(&view, cluster, token)?;
        let role = grant.role;
        // Only `cofferd` reports a feature level.
        let is_docker_engine = level.is_none();
        if role == Role::Manager && is_docker_engine {
            // A Docker Engine cannot be a manager. Reject it before a certificate is issued or a
            // record is created.
            return Err(AdmitError::Engine);
        }

        let pin = KeyPin(*public_key.digest().bytes());
        if let Some(existing) = view.state.node_with_key(pin) {
            let is_retry = existing.role == role && existing.token == grant.token;
            return if is_retry { Ok(existing.id) } else { Err(AdmitError::KeyTaken) };
        }
        // This comes after the check for a retry, whose first attempt may have used up the token.
        require_usable_token(&view, grant.token)?;

        // A node gets its old record back through a re-enrollment token, or else through a claim.
        let returning = match claim {
            Some(claim) if grant.returning.is_none() => {
                if role == Role::Manager {
                    return Err(ClaimError::ManagerToken.into());
                }
                self.verify_claim(&view, claim, public_key.digest()).await?
            }
            _ => grant.returning,
        };
        if returning.is_none() {
            view.state.check_node_limit(role).map_err(CallError::from)?;
        }

        let id = returning.unwrap_or_else(|| NodeId::from_entropy(entropy::random()));
        let issued = self.issue(cluster, id, role, request, &public_key).await?;
        let node = Node {
            availability,
            level: level.unwrap_or(Level::FIRST),
            token: grant.token,
            engine: is_docker_engine.then(|| Engine { request: request.to_vec() }),
            ..new_node(id, issued)
        };

        let id = self.propose_admission(Box::new(node), returning.is_some()).await?;
        let token_id = grant.token.map(tracing::field::display);
        tracing::info!(node = %id, ?role, token = token_id, "a node joined");
        Ok(id)
    }

    /// Commits a node's record, and returns its ID.
    async fn propose_admission(
        &self,
        node: Box<Node>,
        is_returning: bool,
    ) -> Result<NodeId, AdmitError> {
        let id = node.id;
        match self.act(Action::Node(NodeAction::Admit(node))).await {
            // If a concurrent call with the same key won, use the node that it created.
            Ok(admitted) => Ok(admitted.objects.first().map_or(id, |id| NodeId::from(*id))),
            Err(CallError::Refused(refusal @ Refusal::TokenInvalid { .. })) => {
                Err(refuse_token(&refusal))
            }
            // The token was pruned in the meantime.
            Err(CallError::Refused(Refusal::NotFound { kind: ObjectKind::Token, .. })) => {
                Err(AdmitError::Token)
            }
            Err(CallError::Refused(Refusal::KeyTaken)) => Err(AdmitError::KeyTaken),
            // Another claim to the same record won.
            Err(CallError::Refused(Refusal::NameTaken { .. })) if is_returning => {
                self.act(RestoreChange::ReportSecondClaim(id).into()).await?;
                Err(ClaimError::Claimed(id).into())
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Returns the record that a worker gets back after a restore, or `None` if it has none.
    async fn verify_claim(
        &self,
        view: &View,
        RecordClaim { node, rollovers }: RecordClaim,
        key: KeyDigest,
    ) -> Result<Option<NodeId>, AdmitError> {
        let names = (self.membership.cluster.as_str(), node.as_str());
        let result = view.state.check_claim(node, |pins| {
            let listed: Vec<_> = pins.iter().map(|pin| KeyDigest::from_bytes(pin.0)).collect();
            // Insist on a new key, or a copy of the disk would pass as a retry of the first claim.
            !listed.contains(&key) && is_key_trusted(&listed, &rollovers, names, key)
        });
        let claims = view.state.last_restore().nodes.get(&node).map(|record| record.claims);
        if result == Err(ClaimError::Claimed(node)) && claims == Some(1) {
            self.act(RestoreChange::ReportSecondClaim(node).into()).await?;
        }
        Ok(result.inspect_err(|error| tracing::warn!(%node, "claim refused: {error}"))?)
    }

    /// Like `renew`, but for a node whose certificate is no longer valid. The node's record
    /// determines whether it may authenticate with its key alone.
    pub async fn renew_expired(
        &self,
        id: NodeId,
        proven_key: KeyPin,
        request: &[u8],
    ) -> Result<NodeId, AdmitError> {
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
        let node = view.state.node(id).ok_or_else(|| not_found(id))?;
        may_reenroll(node, cluster.roots.resumed_at_secs, self.now().secs())?;
        let may_rejoin = self.now().secs() <= node.trust.rejoin_deadline_secs;
        if node.role == Role::Worker && !may_rejoin && node.has_manager_certificate() {
            return Err(AdmitError::WasManager(id));
        }
        let id = self.renew(id, proven_key, request).await?;
        tracing::info!(node = %id, "renewed an expired node certificate");
        Ok(id)
    }

    /// Issues a certificate for a node's new key, with the role in the node's record. `proven_key`
    /// is the key that the node authenticated with. Afterward, the node may use either of the two
    /// keys.
    pub async fn renew(
        &self,
        id: NodeId,
        proven_key: KeyPin,
        request: &[u8],
    ) -> Result<NodeId, AdmitError> {
        let public_key = csr::read(request)?;
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
        let node = view.state.node(id).ok_or_else(|| not_found(id))?;

        // Check the key first. Anyone with the root key can forge a certificate for any node, and
        // must not be able to use up that node's renewal allowance.
        if !node.accepts_key(proven_key) {
            return Err(CallError::from(Refusal::KeyRetired { id }).into());
        }
        if !self.renewals.lock().is_allowed(id, self.now().secs()) {
            return Err(AdmitError::TooOften);
        }

        let pin = KeyPin(*public_key.digest().bytes());
        if view.state.node_with_key(pin).is_some_and(|other| other.id != id) {
            return Err(AdmitError::KeyTaken);
        }

        let mut issued = self.issue(cluster, id, node.role, request, &public_key).await?;
        // A Docker Engine's record keeps its latest certificate request.
        if node.engine.is_some() {
            issued.request = request.to_vec();
        }

        self.renewals.lock().record(id, self.now().secs());
        self.act(Action::Node(NodeAction::Renew(id, issued, Some(proven_key)))).await?;
        Ok(id)
    }

    /// Returns the root certificate's expiry in Unix seconds, or 0 if it cannot be parsed.
    pub fn root_expiry_secs(&self) -> u64 {
        coffer_pki::root::expiry_secs(&self.tls.roots()).unwrap_or(0)
    }

    /// Rotates a default join token, which invalidates the old one.
    pub async fn rotate_token(
        &self,
        context: RequestContext,
        role: Role,
    ) -> Result<u64, AdmitError> {
        let kind = token_kind(role);
        let secret = TokenSecret::new(entropy::random());
        for tries_left in (0..SEAL_ATTEMPTS).rev() {
            let view = self.read().await?;
            let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
            let value = Plaintext::new(secret.expose().to_vec());
            let sealed =
                self.seal_value(&view.state, &Cluster::seal_context(cluster.id, kind), &value);

            let action = Action::Cluster(ClusterAction::RotateToken(role, sealed));
            match self.act_for(context.clone(), action).await {
                Err(CallError::Refused(Refusal::OldKey)) if tries_left > 0 => {}
                other => return Ok(other?.index),
            }
        }
        Err(CallError::from(Refusal::OldKey).into())
    }

    /// Waits until the join tokens have been rotated after a manager's departure, if such a
    /// rotation is pending, and returns an up-to-date view.
    pub async fn wait_for_token_rotation(&self) -> Result<View, CallError> {
        let mut views = self.consensus.views();
        // The local view may be stale and miss a recent departure.
        let view = self.read().await?;
        if view.state.pending_actions().manager_token.is_none() {
            return Ok(view);
        }
        let settled = async {
            let is_settled = |view: &View| view.state.pending_actions().manager_token.is_none();
            views.wait_for(is_settled).await.is_ok()
        };
        match timeout(SETTLE_TIMEOUT, settled).await {
            Ok(true) => self.read().await,
            Ok(false) => Err(ProposeError::Stopped.into()),
            Err(_) => Err(Refusal::TokenChanges.into()),
        }
    }

    /// Returns the role that a join token grants or once granted, without using the token.
    pub async fn role_of_token(&self, token: &str) -> Result<Role, AdmitError> {
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
        Ok(self.verify_join_token(&view, cluster, token)?.role)
    }

    /// Verifies a join token, always comparing it with every known token. A revoked token is
    /// rejected even for a node that it already admitted. Expired and used-up tokens pass, so that
    /// a retried join can still learn its node ID.
    fn verify_join_token(
        &self,
        view: &View,
        cluster: &Arc<Cluster>,
        text: &str,
    ) -> Result<JoinGrant, AdmitError> {
        let token = JoinToken::parse(text.trim()).map_err(|_| AdmitError::Token)?;

        // Make every comparison before acting on any, so that timing does not show which failed.
        let worker_token = self.open_internal(cluster, Kind::WorkerToken)?;
        let manager_token = self.open_internal(cluster, Kind::ManagerToken)?;
        let is_worker = token.secret.equals(worker_token.expose());
        let is_manager = token.secret.equals(manager_token.expose());
        let digest = TokenDigest(token.secret.digest(cluster.id.as_str()));
        let stored = view.state.tokens().with_digest(&digest);

        if token.root != RootDigest::of(&cluster.root_certificate) {
            return Err(AdmitError::Token);
        }

        // The cluster's two default tokens have no record, and so no ID.
        if is_manager || is_worker {
            let role = if is_manager { Role::Manager } else { Role::Worker };
            return Ok(JoinGrant { role, token: None, returning: None });
        }

        let stored = stored.ok_or(AdmitError::Token)?;
        if stored.revoked_at.is_some() {
            let status = JoinTokenStatus::Revoked;
            return Err(refuse_token(&Refusal::TokenInvalid { id: stored.id, status }));
        }
        Ok(JoinGrant { role: stored.role, token: Some(stored.id), returning: stored.returning })
    }

    /// Issues a certificate through the current signer, which is this manager or an external CA.
    pub(super) async fn issue(
        &self,
        cluster: &Cluster,
        node: NodeId,
        role: Role,
        request: &[u8],
        public_key: &PublicKey,
    ) -> Result<Issued, AdmitError> {
        if !cluster.signer().external.is_empty() {
            let tls = Some(self.tls.as_ref());
            return issue_externally(cluster, tls, node, role, request, public_key).await;
        }
        let root_key = self.open_root(cluster, cluster.signer().generation)?;
        Ok(issue(cluster, root_key.expose(), node, role, public_key, self.wall_time())?)
    }
}

/// Returns the `Kind` under which a role's default join token is sealed.
fn token_kind(role: Role) -> Kind {
    match role {
        Role::Worker => Kind::WorkerToken,
        Role::Manager => Kind::ManagerToken,
    }
}

pub(super) fn not_found(id: NodeId) -> CallError {
    let kind = ObjectKind::Node;
    CallError::Refused(Refusal::NotFound { kind, reference: id.to_string() })
}
