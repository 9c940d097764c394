//! Handles operator requests for join tokens other than the two default ones.

use coffer_core::cluster::join_token::{NewToken, TokenDigest};
use coffer_core::id::{NodeId, TokenId};
use coffer_core::limits::{REENROLL_SECS_MAX, TOKEN_TTL_SECS_MAX};
use coffer_core::node::Role;
use coffer_core::state::command::{Action, ClusterAction, NodeAction, ObjectKind, Refusal};
use coffer_os::entropy;
use coffer_pki::token::{JoinToken, RootDigest, TokenSecret};
use zeroize::Zeroizing;

use super::{CallError, Changed, Manager, RequestContext};

/// The options for a new join token.
#[derive(Clone, Debug)]
pub struct JoinTokenOptions {
    pub role: Role,
    pub ttl_secs: Option<u64>,
    pub uses_max: Option<u32>,
    /// The existing node whose identity the token restores.
    pub returning: Option<NodeId>,
}

/// The result of re-enrolling a node.
pub struct Reenrollment {
    pub node: NodeId,
    pub until_secs: u64,
    /// A join token for a worker that has lost its files.
    pub token: Option<Zeroizing<String>>,
}

/// An error from creating a join token.
#[derive(Debug, thiserror::Error)]
pub enum CreateTokenError {
    #[error(
        "invalid token lifetime of {asked_secs} s: expected 1 s to {TOKEN_TTL_SECS_MAX} s, or no expiry"
    )]
    Ttl { asked_secs: u64 },
    #[error(
        "invalid re-enrollment period of {asked_secs} s: expected 1 s to {REENROLL_SECS_MAX} s"
    )]
    Return { asked_secs: u64 },
    #[error("a token must allow at least one use")]
    Uses,
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Manager {
    /// Creates a join token. The cluster stores only its digest, so the returned text is the only
    /// copy.
    pub async fn create_token(
        &self,
        context: RequestContext,
        options: JoinTokenOptions,
    ) -> Result<(TokenId, Zeroizing<String>), CreateTokenError> {
        let JoinTokenOptions { role, ttl_secs, uses_max, returning } = options;
        if let Some(requested_secs) = ttl_secs.filter(|ttl| !(1..=TOKEN_TTL_SECS_MAX).contains(ttl))
        {
            return Err(CreateTokenError::Ttl { asked_secs: requested_secs });
        }
        if uses_max == Some(0) {
            return Err(CreateTokenError::Uses);
        }
        let view = self.read().await?;
        let cluster = view.state.cluster().ok_or_else(|| CallError::from(Refusal::NoCluster))?;
        let secret = TokenSecret::new(entropy::random());
        let id = TokenId::from_entropy(entropy::random());
        let digest = TokenDigest(secret.digest(cluster.id.as_str()));
        let token = NewToken { id, role, digest, ttl_secs, uses_max, returning };
        self.act_for(context, Action::Cluster(ClusterAction::CreateToken(token))).await?;
        let root = RootDigest::of(&cluster.root_certificate);
        Ok((id, JoinToken { root, secret }.to_text()))
    }

    /// Allows a node to rejoin within the next `ttl_secs` seconds, no matter how long ago its
    /// certificate expired. For a worker, also creates a join token with which it can reclaim its
    /// identity if it has lost its files.
    pub async fn reenroll(
        &self,
        context: RequestContext,
        reference: &str,
        ttl_secs: u64,
    ) -> Result<Reenrollment, CreateTokenError> {
        if !(1..=REENROLL_SECS_MAX).contains(&ttl_secs) {
            return Err(CreateTokenError::Return { asked_secs: ttl_secs });
        }

        let view = self.read().await?;
        let id = view.state.find_node_or_dormant(reference).map_err(CallError::from)?;
        // A node that is dormant after a restore has no current record, and returns as a worker.
        let role = view.state.node(id).map_or(Role::Worker, |node| node.role);
        let until_secs = self.now().secs().saturating_add(ttl_secs);
        self.act_for(context, Action::Node(NodeAction::Reenroll(id, until_secs))).await?;

        let token = match role {
            // A manager's identity lives on its disk. Without the disk it has to join as a new
            // node.
            Role::Manager => None,
            Role::Worker => {
                let ttl_secs = Some(ttl_secs);
                let uses_max = Some(1);
                let options = JoinTokenOptions { role, ttl_secs, uses_max, returning: Some(id) };
                // The caller was authorized above, so the cluster creates the token itself.
                let (_, token) = self.create_token(RequestContext::default(), options).await?;
                Some(token)
            }
        };

        Ok(Reenrollment { node: id, until_secs, token })
    }

    /// Revokes a join token.
    pub async fn revoke_token(
        &self,
        context: RequestContext,
        reference: &str,
    ) -> Result<Changed, CallError> {
        let view = self.read().await?;
        let token = view.state.tokens().find(reference);
        let token = token.map_err(|error| Refusal::lookup(ObjectKind::Token, reference, error));
        let id = token?.id;
        self.change(context, vec![id.object()], Action::Cluster(ClusterAction::RevokeToken(id)))
            .await
    }
}
