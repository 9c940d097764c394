//! Admitting nodes and giving them certificates. Any manager can: the root key is in the state, sealed, and
//! what is issued counts once it is committed.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::Cluster;
use coffer_core::cluster::join_token::{Standing, TokenDigest};
use coffer_core::cluster::reenrollment::{TooLate, may_return};
use coffer_core::cluster::root::NodeTrust;
use coffer_core::feature::Level;
use coffer_core::id::{NodeId, TokenId};
use coffer_core::keys::seal::{Kind, Plaintext, seal};
use coffer_core::labels::Labels;
use coffer_core::node::seat::Seat;
use coffer_core::node::{Availability, Engine, KeyPin, Machine, Node, NodeStatus, Role};
use coffer_core::secret::Meta;
use coffer_core::state::command::{Action, ClusterAction, Issued, NodeAction, ObjectKind, Refusal};
use coffer_core::time::Timestamp;
use coffer_os::{clock, entropy};
use coffer_pki::csr::{self, CsrError};
use coffer_pki::external::Wanted;
use coffer_pki::identity::{Claim, IdentityError};
use coffer_pki::key::{KeyError, SigningKey};
use coffer_pki::leaf::{LIFETIME_DEFAULT_SECS, LeafError, LeafPlan, issue_leaf};
use coffer_pki::pem::{PemError, pem_to_der};
use coffer_pki::public::PublicKey;
use coffer_pki::token::{JoinToken, RootDigest, TokenSecret};
use coffer_raft::{ProposeError, View};
use coffer_tls::Tls;
use tokio::time::timeout;

use super::external::{self, ExternalError};
use super::{CallError, Manager, RequestContext, SEAL_TRIES, ValueError};

/// How long the managers' join token may take to be changed after a manager went.
const SETTLE_PATIENCE: Duration = Duration::from_secs(10);

/// Why a node got no certificate.
#[derive(Debug, thiserror::Error)]
pub enum AdmitError {
    /// Swarm's text. It never says which part of a token was wrong.
    #[error("A valid join token is necessary to join this cluster")]
    Token,
    #[error("certificate request: {0}")]
    Csr(#[from] CsrError),
    #[error("the key of the certificate request is another node's")]
    KeyTaken,
    #[error("there is no cluster yet")]
    NoCluster,
    #[error("this node renewed its certificate too often: try again in ten minutes")]
    TooOften,
    #[error(
        "the token is for a manager, and a Docker Engine is a worker here: take the other token with: coffer swarm join-token worker"
    )]
    Engine,
    #[error(transparent)]
    TooLate(#[from] TooLate),
    #[error(
        "node {0} was a manager when it was here last, and others may have its old disk. To let it come back, use on a manager: coffer node reenroll {0}"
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
}

/// Why no certificate was made.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    #[error("the root key does not read")]
    Key(#[from] KeyError),
    #[error(transparent)]
    Leaf(#[from] LeafError),
    #[error("the new certificate is not PEM")]
    Pem(#[from] PemError),
    #[error("the new certificate does not read")]
    Identity(#[from] IdentityError),
    #[error("cannot make a certificate request")]
    Request(#[from] csr::MakeError),
}

/// A role, as certificates know it.
fn certified(role: Role) -> coffer_pki::leaf::Role {
    match role {
        Role::Worker => coffer_pki::leaf::Role::Worker,
        Role::Manager => coffer_pki::leaf::Role::Manager,
    }
}

/// Who asks to be let in.
pub struct Applicant<'a> {
    /// Its certificate request.
    pub request: &'a [u8],
    pub token: &'a str,
    pub availability: Availability,
    /// The feature level that it knows; none of a stock engine.
    pub level: Option<Level>,
}

/// What a valid join token allows.
struct JoinGrant {
    role: Role,
    /// The token, unless it is one of the two standing ones.
    token: Option<TokenId>,
    /// The node that it is for; none for a new one.
    returning: Option<NodeId>,
}

/// Whoever shows a token hears no more of it than of one that never was; the log tells why.
fn refuse_token(refusal: &Refusal) -> AdmitError {
    tracing::warn!("join refused: {refusal}");
    AdmitError::Token
}

/// How long nodes' certificates live that are issued now.
pub fn certificate_lifetime_secs(cluster: &Cluster) -> u64 {
    cluster.roots.lifetime_secs.unwrap_or(LIFETIME_DEFAULT_SECS)
}

/// Signs a node's certificate, by the key of the root that signs now.
pub(super) fn issue(
    cluster: &Cluster,
    root_key: &[u8],
    node: NodeId,
    role: Role,
    public: &PublicKey,
) -> Result<Issued, IssueError> {
    let random = entropy::source();
    let key = SigningKey::parse(root_key, &random)?;
    let plan = LeafPlan {
        cluster: cluster.id.as_str(),
        node: node.as_str(),
        role: certified(role),
        now_secs: clock::now().secs(),
        lifetime_secs: certificate_lifetime_secs(cluster),
        serial: entropy::random(),
    };
    let certificate = issue_leaf(&plan, public, cluster.signer().certificate, &key)?;
    issued(cluster, certificate, role, public)
}

/// What a node gets and its record keeps: a certificate by the root that signs now, with what leads from that to earlier
/// ones.
fn issued(
    cluster: &Cluster,
    mut certificate: String,
    role: Role,
    public: &PublicKey,
) -> Result<Issued, IssueError> {
    let der = pem_to_der(&certificate)?;
    let claim = Claim::of(der.first().map_or(&[], Vec::as_slice))?;
    let pin = KeyPin(*public.digest().bytes());
    cluster.links().into_iter().for_each(|link| certificate.push_str(link));
    let (end_secs, issuer) = (claim.not_after_secs, cluster.signer().generation);
    Ok(Issued { pin, certificate, end_secs, role, request: Vec::new(), issuer })
}

/// Whether a chain in PEM is a manager's.
fn is_managers(chain: &str) -> Result<bool, IssueError> {
    let der = pem_to_der(chain)?;
    let claim = Claim::of(der.first().map_or(&[], Vec::as_slice))?;
    Ok(claim.role == coffer_pki::leaf::Role::Manager)
}

/// The same by an external CA. Without `own`, whoever asks has no certificate yet.
pub(super) async fn issue_outside(
    cluster: &Cluster,
    own: Option<&Tls>,
    node: NodeId,
    role: Role,
    request: &[u8],
    public: &PublicKey,
) -> Result<Issued, AdmitError> {
    let (cluster_id, node) = (cluster.id.as_str(), node.as_str());
    let wanted = Wanted { cluster: cluster_id, node, role: certified(role) };
    let certificate = external::sign(&cluster.signer(), own, &wanted, (request, public)).await?;
    Ok(issued(cluster, certificate, role, public)?)
}

impl Manager {
    /// Admits whoever shows a token: gives it an ID and a certificate. The same key again gets the same
    /// node, not a second one.
    pub async fn admit(&self, applicant: Applicant<'_>) -> Result<NodeId, AdmitError> {
        let Applicant { request, token, availability, level } = applicant;
        let public = csr::read(request)?;
        let view = self.settled().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
        let JoinGrant { role, token: further, returning } =
            self.verify_join_token(&view, cluster, token)?;
        if role == Role::Manager && level.is_none() {
            // Before anything is issued, and before there is a record of it.
            return Err(AdmitError::Engine);
        }
        let pin = KeyPin(*public.digest().bytes());
        if let Some(known) = view.state.node_with_key(pin) {
            let is_same = (known.role, known.token) == (role, further);
            return if is_same { Ok(known.id) } else { Err(AdmitError::KeyTaken) };
        }
        if let Some(token) = further.and_then(|id| view.state.tokens().get(id)) {
            // The entry's time decides. This spares the log what can be seen already.
            let standing = token.standing(view.state.clock());
            if standing != Standing::Good {
                return Err(refuse_token(&Refusal::TokenWorthless { id: token.id, standing }));
            }
        }
        if returning.is_none() {
            view.state.refuse_without_place(role).map_err(CallError::from)?;
        }
        let id = returning.unwrap_or_else(|| NodeId::from_entropy(entropy::random()));
        let issued = self.issue(cluster, id, role, request, &public).await?;
        let meta = Meta {
            version_index: 0,
            created_at: Timestamp::default(),
            updated_at: Timestamp::default(),
        };
        let node = Node {
            id,
            meta,
            hostname: String::new(),
            role,
            availability,
            addr: String::new(),
            engine_version: String::new(),
            level: level.unwrap_or(Level::FIRST),
            labels: Labels::default(),
            status: NodeStatus::Unknown,
            raft_id: None,
            seat: Seat::default(),
            pins: vec![issued.pin],
            certificate: issued.certificate,
            certificate_end_secs: issued.end_secs,
            token: further,
            machine: Machine::default(),
            confirmed: None,
            engine: level.is_none().then(|| Engine { request: request.to_vec() }),
            trust: NodeTrust { issuer: issued.issuer, ..NodeTrust::default() },
        };
        let admitted = match self.act(Action::Node(NodeAction::Admit(Box::new(node)))).await {
            Err(CallError::Refused(refusal @ Refusal::TokenWorthless { .. })) => {
                return Err(refuse_token(&refusal));
            }
            // It was forgotten meanwhile.
            Err(CallError::Refused(Refusal::NotFound { kind: ObjectKind::Token, .. })) => {
                return Err(AdmitError::Token);
            }
            Err(CallError::Refused(Refusal::KeyTaken)) => return Err(AdmitError::KeyTaken),
            admitted => admitted?,
        };
        // Another call with the same key may have come first: the node is that one then.
        let id = admitted.objects.first().map_or(id, |id| NodeId::from(*id));
        tracing::info!(node = %id, ?role, token = further.map(tracing::field::display), "a node joined");
        Ok(id)
    }

    /// The same for a node whose certificate holds no more: its record says whether the key alone is enough.
    pub async fn renew_expired(
        &self,
        id: NodeId,
        proven: KeyPin,
        request: &[u8],
    ) -> Result<NodeId, AdmitError> {
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
        let node = view.state.node(id).ok_or_else(|| not_found(id))?;
        may_return(node, cluster.roots.woke_secs, self.now().secs())?;
        let is_let_in = self.now().secs() <= node.trust.returns_until_secs;
        if node.role == Role::Worker && !is_let_in && is_managers(&node.certificate)? {
            return Err(AdmitError::WasManager(id));
        }
        let id = self.renew(id, proven, request).await?;
        tracing::info!(node = %id, "an expired node has a certificate again");
        Ok(id)
    }

    /// Gives a node that proved itself with `proven` a certificate over a new key, for the role that its record
    /// says. The record allows these two keys from then on.
    pub async fn renew(
        &self,
        id: NodeId,
        proven: KeyPin,
        request: &[u8],
    ) -> Result<NodeId, AdmitError> {
        let public = csr::read(request)?;
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
        let node = view.state.node(id).ok_or_else(|| not_found(id))?;
        // Whoever has the root's key can make a certificate for any node: he must not use up what it may have.
        if !node.is_proven_by(proven) {
            return Err(CallError::from(Refusal::KeyEnded { id }).into());
        }
        if !self.renewals.lock().may(id, self.now().secs()) {
            return Err(AdmitError::TooOften);
        }
        let pin = KeyPin(*public.digest().bytes());
        match view.state.node_with_key(pin) {
            Some(other) if other.id != id => return Err(AdmitError::KeyTaken),
            _ => {}
        }
        let mut issued = self.issue(cluster, id, node.role, request, &public).await?;
        if node.engine.is_some() {
            issued.request = request.to_vec();
        }
        self.renewals.lock().count(id, self.now().secs());
        self.act(Action::Node(NodeAction::Renew(id, issued, Some(proven)))).await?;
        Ok(id)
    }

    /// When the root certificate ends: seconds since 1970; 0 if it does not read.
    pub fn root_end_secs(&self) -> u64 {
        coffer_pki::root::end_secs(&self.tls.roots()).unwrap_or(0)
    }

    /// Makes a new standing token: the old one opens nothing from then on.
    pub async fn rotate_token(
        &self,
        context: RequestContext,
        role: Role,
    ) -> Result<u64, AdmitError> {
        let kind = token_kind(role);
        let secret = TokenSecret::new(entropy::random());
        for tries_left in (0..SEAL_TRIES).rev() {
            let view = self.read().await?;
            let cluster = view.state.cluster().ok_or(AdmitError::NoCluster)?;
            let value = Plaintext::new(secret.expose().to_vec());
            let (ring, seal_context) = (self.keys.ring(), Cluster::seal_context(cluster.id, kind));
            let key = ring.in_use(view.state.key_in_use());
            let sealed = seal(key, &seal_context, entropy::random(), &value);
            match self
                .act_for(context.clone(), Action::Cluster(ClusterAction::RotateToken(role, sealed)))
                .await
            {
                Err(CallError::Refused(Refusal::OldKey)) if tries_left > 0 => {}
                other => return Ok(other?.index),
            }
        }
        Err(CallError::from(Refusal::OldKey).into())
    }

    /// A view in which no token waits to be changed because somebody knew it who went.
    pub async fn settled(&self) -> Result<View, CallError> {
        let mut views = self.consensus.views();
        // A view of this manager may be behind: whoever went may have gone since.
        let view = self.read().await?;
        if view.state.pending_actions().manager_token.is_none() {
            return Ok(view);
        }
        let settled = async {
            let is_settled = |view: &View| view.state.pending_actions().manager_token.is_none();
            views.wait_for(is_settled).await.is_ok()
        };
        match timeout(SETTLE_PATIENCE, settled).await {
            Ok(true) => self.read().await,
            Ok(false) => Err(ProposeError::Stopped.into()),
            Err(_) => Err(Refusal::TokenChanges.into()),
        }
    }

    /// What a token stands for. All are compared, whichever fits. One that was revoked is none, even for whom it let
    /// in; of others that ended, whoever asks again may still be told who it is.
    fn verify_join_token(
        &self,
        view: &View,
        cluster: &Arc<Cluster>,
        text: &str,
    ) -> Result<JoinGrant, AdmitError> {
        let token = JoinToken::parse(text.trim()).map_err(|_| AdmitError::Token)?;
        let worker = self.open_own(cluster, Kind::WorkerToken)?;
        let manager = self.open_own(cluster, Kind::ManagerToken)?;
        let is_worker = token.secret.equals(worker.expose());
        let is_manager = token.secret.equals(manager.expose());
        let digest = TokenDigest(token.secret.digest(cluster.id.as_str()));
        let further = view.state.tokens().with_digest(&digest);
        if token.root != RootDigest::of(&cluster.root_certificate) {
            return Err(AdmitError::Token);
        }
        let standing = |role| Ok(JoinGrant { role, token: None, returning: None });
        match (is_manager, is_worker, further) {
            (true, ..) => standing(Role::Manager),
            (false, true, _) => standing(Role::Worker),
            (false, false, None) => Err(AdmitError::Token),
            (false, false, Some(token)) if token.revoked_at.is_some() => {
                let (id, standing) = (token.id, Standing::Revoked);
                Err(refuse_token(&Refusal::TokenWorthless { id, standing }))
            }
            (false, false, Some(token)) => Ok(JoinGrant {
                role: token.role,
                token: Some(token.id),
                returning: token.returning,
            }),
        }
    }

    /// By whoever signs now: this manager, or an external CA.
    pub(super) async fn issue(
        &self,
        cluster: &Cluster,
        node: NodeId,
        role: Role,
        request: &[u8],
        public: &PublicKey,
    ) -> Result<Issued, AdmitError> {
        if !cluster.signer().external.is_empty() {
            let own = Some(self.tls.as_ref());
            return issue_outside(cluster, own, node, role, request, public).await;
        }
        let root_key = self.open_root(cluster, cluster.signer().generation)?;
        Ok(issue(cluster, root_key.expose(), node, role, public)?)
    }
}

/// The kind of a role's standing token.
fn token_kind(role: Role) -> Kind {
    match role {
        Role::Worker => Kind::WorkerToken,
        Role::Manager => Kind::ManagerToken,
    }
}

fn not_found(id: NodeId) -> CallError {
    let kind = ObjectKind::Node;
    CallError::Refused(Refusal::NotFound { kind, reference: id.to_string() })
}
