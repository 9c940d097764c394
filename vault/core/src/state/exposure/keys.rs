//! Finds the cluster's own keys that a subject could have obtained, and whether they were replaced.

use super::Entry;
use super::reach::{Reach, Route};
use crate::access::FOREVER;
use crate::exposure::{ClusterKey, ItemKind, ItemState, Reason, Signature, Span, Subject};
use crate::state::State;
use crate::time::Timestamp;

impl State {
    /// Notes that whoever had one of the cluster's keys no longer has it.
    pub(in crate::state) fn track_replacement(&mut self, key: ClusterKey) {
        self.exposure.replaced_keys.insert(key, self.clock);
    }

    /// Returns an entry for each key that the subject could reach.
    pub(super) fn exposed_keys(
        &self,
        subject: &Subject,
        reach: &Reach,
        now: Timestamp,
    ) -> Vec<Entry> {
        let mut entries = Vec::new();
        // The subject could add nodes for as long as a join token that it knew still worked.
        let mut joinable_until = Timestamp::default();
        for &key in ClusterKey::ALL {
            let Some(Route { span, reason }) = self.route_to_key(subject, reach, key) else {
                continue;
            };
            // A replacement counts only if the subject had already lost its access.
            let replaced_at =
                self.exposure.replaced_keys.get(&key).copied().filter(|at| *at > span.until);

            let remedy = format!("coffer {}", command_for(key));
            let mut entry =
                Entry::for_cluster(&format!("cluster:{key}"), ItemKind::Key, &reason, &remedy);
            // `ClusterKey::ALL` lists the join tokens before `Nodes`, so `joinable_until` is final
            // by the time that it is used.
            entry.exposed_until =
                if key == ClusterKey::Nodes { span.until.max(joinable_until) } else { span.until };

            let is_join_token = matches!(key, ClusterKey::ManagerToken | ClusterKey::WorkerToken);
            if is_join_token {
                joinable_until = joinable_until.max(replaced_at.unwrap_or(FOREVER));
                entry.item.closed =
                    replaced_at.map(|at| Signature::of_coffer(at, "it was rotated"));
            }

            // Nodes and settings cannot be replaced. A person reviews them once the access has
            // ended.
            let is_reviewable = matches!(key, ClusterKey::Nodes | ClusterKey::Settings)
                && entry.exposed_until <= now.max(self.clock);
            entry.item.state = match replaced_at {
                Some(_) if is_join_token => ItemState::Disabled,
                Some(_) => ItemState::Replaced,
                None if is_reviewable => ItemState::Active,
                None => ItemState::Exposed,
            };
            entries.push(entry);
        }

        entries
    }

    /// Returns the subject's last route to a key, if the cluster has that key.
    fn route_to_key(&self, subject: &Subject, reach: &Reach, key: ClusterKey) -> Option<Route> {
        let cluster = self.cluster.as_ref()?;
        let exists = match key {
            ClusterKey::WorkerToken | ClusterKey::Nodes => {
                let routes =
                    [reach.cluster.clone(), reach.could_add_workers(), self.route_on_host(subject)];
                return routes.into_iter().flatten().max_by_key(|route| route.span.until);
            }
            ClusterKey::UnlockKey => cluster.unlock_key.is_some(),
            ClusterKey::ApiRoot => cluster.api_root.is_some(),
            ClusterKey::WorkloadCa => self.workload.authority.is_some(),
            ClusterKey::Webhook => cluster.webhook.is_some(),
            ClusterKey::RootCa
            | ClusterKey::ManagerToken
            | ClusterKey::DataKey
            | ClusterKey::Settings => true,
        };
        reach.cluster.clone().filter(|_| exists)
    }

    /// Returns a node's route to the default token, or to the nodes that any of its tokens
    /// admitted.
    fn route_on_host(&self, subject: &Subject) -> Option<Route> {
        let Subject::Node(id) = subject else { return None };
        let until = self.exposure.removed_nodes.get(id).map_or(FOREVER, |node| node.at);
        let reason = Reason::plain("the join token may still be on the host");
        Some(Route { span: Span::new(Timestamp::default(), until), reason })
    }
}

/// Returns the arguments of the command that replaces a key.
fn command_for(key: ClusterKey) -> &'static str {
    match key {
        ClusterKey::RootCa => "cluster ca --rotate --compromised",
        ClusterKey::ManagerToken => "cluster join-token --rotate manager",
        ClusterKey::WorkerToken => "cluster join-token --rotate worker",
        ClusterKey::DataKey => "cluster rotate-keys",
        ClusterKey::UnlockKey => "cluster unlock-key --rotate",
        ClusterKey::ApiRoot => "access login-line --rotate",
        ClusterKey::WorkloadCa => "cert ca rotate --compromised",
        ClusterKey::Webhook => "webhook set",
        // Nodes, issuers and profiles record no author, so a person must review them.
        ClusterKey::Nodes => "node ls",
        ClusterKey::Settings => "audit --changes",
    }
}
