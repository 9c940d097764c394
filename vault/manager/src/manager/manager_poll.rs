//! Asking managers who the managers are, after this worker was away: whoever answers has to prove a key that is known
//! here, or one that such a key vouches for. What follows from the answers, `coffer_core::node::manager_list` decides.

use std::collections::BTreeSet;
use std::time::Duration;

use coffer_core::id::ClusterId;
use coffer_core::limits::MANAGER_POLL_MS_MAX;
use coffer_core::node::manager_list::{ListedManager, Statement};
use coffer_pki::identity::Claim;
use coffer_pki::leaf;
use coffer_pki::public::KeyDigest;
use coffer_pki::rollover::{self, Rollover};
use coffer_tls::{Shown, Tls, dial_shown};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;

use crate::client;
use crate::client::certificate::ANY_MANAGER;

/// How long a manager may take to answer.
const TIMEOUT: Duration = Duration::from_millis(MANAGER_POLL_MS_MAX);

/// A node that asks.
pub struct Asker<'a> {
    pub tls: &'a Tls,
    pub cluster: ClusterId,
}

/// What a manager answered.
pub struct Answer {
    pub shown: Shown,
    pub rollovers: Vec<Rollover>,
    pub managers: Vec<ListedManager>,
}

impl Asker<'_> {
    /// Asks whoever answers at an address, for a moment only. Who that is, is for the caller to find out.
    pub fn ask(&self, addr: String) -> impl Future<Output = Result<Answer, Status>> + Send + use<> {
        let client = self.tls.client_of_anybody();
        let asking = async move {
            let dialled = dial_shown(client, &addr, ANY_MANAGER).await;
            let (channel, shown) =
                dialled.map_err(|error| Status::unavailable(error.to_string()))?;
            let (rollovers, managers) = client::peers::list(channel).await?;
            Ok(Answer { shown, rollovers, managers })
        };
        let asking = timeout(TIMEOUT, asking);
        async { asking.await.unwrap_or_else(|_| Err(Status::deadline_exceeded("it says nothing"))) }
    }

    /// Asks at all of these addresses at one time. Gives what those say who are known.
    pub async fn ask_known(
        &self,
        known: &[ListedManager],
        addrs: BTreeSet<String>,
    ) -> Vec<Statement> {
        let mut calls = JoinSet::new();
        for addr in addrs {
            let asking = self.ask(addr.clone());
            calls.spawn(async move { (addr, asking.await) });
        }
        let mut said: Vec<Statement> = Vec::new();
        while let Some(answered) = calls.join_next().await {
            let Ok((addr, answer)) = answered else { continue };
            match answer {
                Ok(answer) => match statement(answer, self.cluster, known) {
                    Some(one) if said.iter().all(|other| other.from != one.from) => said.push(one),
                    Some(_) => {}
                    None => tracing::warn!(addr, "a manager answers with an unknown key"),
                },
                Err(status) => {
                    tracing::debug!(addr, error = status.message(), "a manager does not answer");
                }
            }
        }
        said
    }
}

/// Whether a certificate says that its holder is a manager of this cluster.
fn is_manager(claim: &Claim, cluster: ClusterId) -> bool {
    claim.role == leaf::Role::Manager && claim.cluster == cluster.as_str()
}

/// What a manager says, if it proved a key that it is known by, or one that such a key vouches for.
fn statement(answer: Answer, cluster: ClusterId, known: &[ListedManager]) -> Option<Statement> {
    let Answer { shown, rollovers, managers } = answer;
    let claim = shown.claim;
    let known_as = known.iter().find(|one| one.id.as_str() == claim.node)?;
    let keys: Vec<_> = known_as.keys.iter().map(|key| KeyDigest::from_bytes(key.0)).collect();
    let node = (cluster.as_str(), claim.node.as_str());
    let is_known =
        is_manager(&claim, cluster) && rollover::follow(&keys, &rollovers, node, claim.key);
    is_known.then_some(Statement { from: known_as.id, managers })
}
