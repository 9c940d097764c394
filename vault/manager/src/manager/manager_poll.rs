//! Polls the managers for the current manager list after this worker has been offline. Each manager
//! must authenticate with a known key, or with a newer key that a known key has signed.
//! `coffer_core::node::manager_list` evaluates the responses.

use std::collections::BTreeSet;
use std::time::Duration;

use coffer_core::id::ClusterId;
use coffer_core::limits::MANAGER_POLL_MS_MAX;
use coffer_core::node::manager_list::{ListedManager, Statement};
use coffer_pki::identity::Claim;
use coffer_pki::leaf;
use coffer_pki::public::KeyDigest;
use coffer_pki::rollover::{self, Rollover};
use coffer_tls::{PresentedChain, Tls, by_key_only, dial_with_chain};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;
use tonic::Status;

use crate::client;
use crate::client::certificate::ANY_MANAGER;

/// How long a manager may take to respond.
const TIMEOUT: Duration = Duration::from_millis(MANAGER_POLL_MS_MAX);

/// A client that polls managers for the manager list.
pub struct ManagerPoller<'a> {
    pub tls: &'a Tls,
    pub cluster: ClusterId,
    /// Whether to authenticate with only the key, because the certificate may be untrusted.
    pub is_by_key: bool,
}

/// A manager's response to a poll.
pub struct PollResponse {
    pub presented: PresentedChain,
    pub rollovers: Vec<Rollover>,
    pub managers: Vec<ListedManager>,
}

impl ManagerPoller<'_> {
    /// Polls an address with a short timeout. The caller must authenticate the responder.
    pub fn poll_address(
        &self,
        addr: String,
    ) -> impl Future<Output = Result<PollResponse, Status>> + Send + use<> {
        let client = self.tls.unverified_client();
        let client = if self.is_by_key { by_key_only(&client) } else { client };
        let call = async move {
            let dialed = dial_with_chain(client, &addr, ANY_MANAGER).await;
            let (channel, presented) =
                dialed.map_err(|error| Status::unavailable(error.to_string()))?;
            let (rollovers, managers) = client::peers::list(channel).await?;
            Ok(PollResponse { presented, rollovers, managers })
        };
        let call = timeout(TIMEOUT, call);
        async {
            call.await.unwrap_or_else(|_| Err(Status::deadline_exceeded("the request timed out")))
        }
    }

    /// Polls all addresses concurrently, and returns the manager lists that known managers
    /// reported.
    pub async fn poll_known_managers(
        &self,
        trusted: &[ListedManager],
        addrs: BTreeSet<String>,
    ) -> Vec<Statement> {
        let mut calls = FuturesUnordered::new();
        for addr in addrs {
            let call = self.poll_address(addr.clone());
            calls.push(async move { (addr, call.await) });
        }

        let mut statements: Vec<Statement> = Vec::new();
        while let Some((addr, response)) = calls.next().await {
            let response = match response {
                Ok(response) => response,
                Err(status) => {
                    tracing::debug!(addr, error = status.message(), "a manager is unreachable");
                    continue;
                }
            };
            let Some(statement) = authenticate_response(response, self.cluster, trusted) else {
                tracing::warn!(addr, "a manager responded with an unknown key");
                continue;
            };
            // A manager that responds at several addresses must count only once.
            if statements.iter().all(|other| other.from != statement.from) {
                statements.push(statement);
            }
        }
        statements
    }
}

/// Returns whether a certificate claims to belong to a manager of this cluster.
fn is_manager(claim: &Claim, cluster: ClusterId) -> bool {
    claim.role == leaf::Role::Manager && claim.cluster == cluster.as_str()
}

/// Returns the manager list in a response, provided that the sender authenticated with a known key
/// or with a newer key that a known key has signed.
fn authenticate_response(
    response: PollResponse,
    cluster: ClusterId,
    trusted: &[ListedManager],
) -> Option<Statement> {
    let PollResponse { presented, rollovers, managers } = response;
    let claim = presented.claim;
    let manager = trusted.iter().find(|manager| manager.id.as_str() == claim.node)?;
    let keys: Vec<_> = manager.keys.iter().map(|key| KeyDigest::from_bytes(key.0)).collect();
    let node = (cluster.as_str(), claim.node.as_str());
    let is_trusted =
        is_manager(&claim, cluster) && rollover::is_key_trusted(&keys, &rollovers, node, claim.key);
    is_trusted.then_some(Statement { from: manager.id, managers })
}
