//! Remembers which join tokens a node has had, because whoever steals the host may find them there.

use crate::exposure::{ClusterKey, Subject};
use crate::id::{NodeId, TokenId};
use crate::state::State;
use crate::time::Timestamp;
use crate::words::truncated_list;

const SHARERS_NAMED: usize = 5;

impl State {
    /// Notes the token with which a node has joined, or joined again.
    pub(in crate::state) fn track_join(&mut self, node: NodeId, token: Option<TokenId>) {
        #[cfg(any(test, feature = "planted"))]
        if crate::planted::on(crate::planted::Bug::JoinTokenForgotten) {
            return;
        }

        let used = self.exposure.join_tokens.entry(node).or_default();
        used.retain(|id| id.is_none_or(|id| self.tokens.get(id).is_some()));
        used.insert(token);
    }

    /// Returns whether a node has had a token. Without a record, it may have had a default one.
    fn has_joined_with(&self, node: NodeId, token: Option<TokenId>) -> bool {
        let Some(used) = self.exposure.join_tokens.get(&node) else { return token.is_none() };
        used.contains(&token)
    }

    /// Returns the join tokens other than the default ones that a node has had, and that still
    /// work.
    pub(super) fn tokens_on_host(&self, node: NodeId, now: Timestamp) -> Vec<TokenId> {
        let valid = self.tokens.iter().filter(|token| token.ended_at(now).is_none());
        let used = valid.filter(|token| self.has_joined_with(node, Some(token.id)));
        used.map(|token| token.id).collect()
    }

    /// Returns whether the subject is a node that may have the present default token for workers.
    /// Its host may have used that token in an earlier membership, so the records do not matter.
    pub fn has_default_token(&self, subject: &Subject) -> bool {
        let Subject::Node(id) = *subject else { return false };

        let removed_at = self.exposure.removed_nodes.get(&id).map(|node| node.at);
        let replaced_at = self.exposure.replaced_keys.get(&ClusterKey::WorkerToken).copied();
        self.is_member(id) || replaced_at <= removed_at
    }

    /// Returns a phrase for each join token that a case on a node would revoke or replace, with
    /// the other workers that joined with it. The list is empty for any other subject.
    pub fn join_token_cuts(&self, subject: &Subject, now: Timestamp) -> Vec<String> {
        let Subject::Node(id) = *subject else { return Vec::new() };

        // `None` stands for the default token.
        let mut tokens: Vec<_> = self.tokens_on_host(id, now).into_iter().map(Some).collect();
        if self.has_default_token(subject) {
            tokens.push(None);
        }

        let mut cuts = Vec::new();
        for token in tokens {
            let cut = match token {
                Some(token) => format!("revokes the join token {token}"),
                None => "replaces the default join token for workers".to_owned(),
            };

            let other_workers = self.nodes().filter(|node| node.id != id && node.raft_id.is_none());
            let sharers = other_workers.filter(|node| self.has_joined_with(node.id, token));
            let names: Vec<_> = sharers.map(|node| self.node_name(node.id)).collect();
            if names.is_empty() {
                cuts.push(cut);
            } else {
                let list = truncated_list(&names, SHARERS_NAMED);
                cuts.push(format!("{cut} (also used by {list}: check that each is yours)"));
            }
        }
        cuts
    }
}
