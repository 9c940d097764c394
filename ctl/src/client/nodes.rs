//! Calls about nodes, and about how the cluster stands.

use std::sync::atomic::Ordering;

use coffer_proto::v1;
use coffer_proto::v1::nodes_client::NodesClient;

use super::{CallError, Channel, Client, convert, filled};
use crate::limits::JOIN_DEADLINE;
use crate::objects::{
    AskedManager, Initialized, JoinTokens, Joined, Node, NodeChange, Reenrolled, Remains,
};

fn availability(word: &str) -> v1::Availability {
    match word {
        "pause" => v1::Availability::Pause,
        "drain" => v1::Availability::Drain,
        _ => v1::Availability::Active,
    }
}

pub(super) fn role(word: &str) -> v1::NodeRole {
    if word == "manager" { v1::NodeRole::Manager } else { v1::NodeRole::Worker }
}

impl Client {
    fn nodes_client(&self) -> NodesClient<Channel> {
        NodesClient::new(self.channel.clone())
    }

    pub(crate) async fn join(
        &self,
        remote: String,
        token: String,
        advertise_addr: String,
        state: &str,
        volumes: bool,
    ) -> Result<Joined, CallError> {
        let availability = availability(state).into();
        let listen_addr = String::new();
        let request =
            v1::JoinRequest { remote, token, advertise_addr, availability, listen_addr, volumes };
        let mut swarm = self.swarm();
        let answer = self.ask_within(JOIN_DEADLINE, swarm.join(request)).await?;
        let role = match answer.role() {
            v1::NodeRole::Worker => "worker",
            v1::NodeRole::Manager => "manager",
        };
        Ok(Joined { role, is_done: answer.done })
    }

    /// What a new cluster would be made of, and which other managers answer. Changes nothing.
    pub(crate) async fn ask_before_force(&self) -> Result<Remains, CallError> {
        let request = v1::InitRequest { only_ask: true, ..v1::InitRequest::default() };
        let mut swarm = self.swarm();
        let answer = self.ask_within(JOIN_DEADLINE, swarm.init(request)).await?;
        let found = answer.found.unwrap_or_default();
        let others = found.asked.into_iter().map(|one| AskedManager {
            name: if one.hostname.is_empty() { one.node_id } else { one.hostname },
            addr: one.addr,
            answers: one.answers,
            is_stranger: one.is_stranger,
        });
        Ok(Remains {
            term: found.term,
            last_index: found.last_index,
            changed_at: found.at,
            others: others.collect(),
        })
    }

    pub(crate) async fn force_new_cluster(&self) -> Result<Initialized, CallError> {
        let request = v1::InitRequest { force_new_cluster: true, ..v1::InitRequest::default() };
        let mut swarm = self.swarm();
        super::initialized(self.ask_within(JOIN_DEADLINE, swarm.init(request)).await?, false)
    }

    /// Leaves the cluster, and returns whether the other managers still count this one.
    pub(crate) async fn leave(&self, force: bool) -> Result<bool, CallError> {
        let mut swarm = self.swarm();
        let left = self.ask_within(JOIN_DEADLINE, swarm.leave(v1::LeaveRequest { force })).await?;
        Ok(left.is_still_listed)
    }

    pub(crate) async fn rotate_token(&self, of_role: &str) -> Result<JoinTokens, CallError> {
        let request = v1::RotateTokenRequest { role: role(of_role).into(), dry_run: false };
        convert::join_tokens(self.ask(self.swarm().rotate_token(request)).await?)
    }

    pub(crate) async fn nodes(&self) -> Result<Vec<Node>, CallError> {
        let answer = self.ask(self.nodes_client().list(v1::ListNodesRequest {})).await?;
        answer.nodes.into_iter().map(|wire| convert::node(wire, &answer.self_id)).collect()
    }

    pub(crate) async fn inspect_node(&self, reference: &str) -> Result<Node, CallError> {
        let request = v1::InspectNodeRequest { reference: reference.to_owned() };
        let answer = self.ask(self.nodes_client().inspect(request)).await?;
        let node = answer.node.ok_or_else(|| super::not_understood("the node is missing"))?;
        convert::node(node, "")
    }

    /// Those calls that change a node do not know `self`.
    async fn named(&self, reference: &str) -> Result<String, CallError> {
        match reference {
            "self" => Ok(self.inspect_node(reference).await?.id),
            reference => Ok(reference.to_owned()),
        }
    }

    pub(crate) async fn update_node(
        &self,
        reference: &str,
        change: NodeChange,
    ) -> Result<(), CallError> {
        let request = v1::UpdateNodeRequest {
            reference: self.named(reference).await?,
            role: change.role.map(|word| role(&word).into()),
            availability: change.availability.map(|word| availability(&word).into()),
            label_add: change.label_add,
            label_rm: change.label_rm,
            expected: None,
        };
        if request.role.is_some() {
            // The command shows its own progress.
            self.has_told.store(true, Ordering::Relaxed);
        }
        self.ask_within(JOIN_DEADLINE, self.nodes_client().update(request)).await?;
        Ok(())
    }

    /// Confirms what the caller has seen of a node.
    pub(crate) async fn confirm_node(&self, seen: &Node) -> Result<(), CallError> {
        let request = v1::ConfirmNodeRequest {
            reference: seen.id.clone(),
            hostname: seen.hostname.clone(),
            engine_labels: seen.machine.labels.clone(),
        };
        self.ask(self.nodes_client().confirm(request)).await?;
        Ok(())
    }

    pub(crate) async fn remove_node(&self, reference: &str, force: bool) -> Result<(), CallError> {
        let reference = self.named(reference).await?;
        let request = v1::RemoveNodeRequest { reference, force };
        self.ask(self.nodes_client().remove(request)).await?;
        Ok(())
    }

    /// Asks a node to renew its certificate, without waiting for it.
    pub(crate) async fn renew_node(&self, id: &str) -> Result<(), CallError> {
        let request = v1::RenewNodeRequest { reference: id.to_owned() };
        self.ask(self.nodes_client().renew(request)).await?;
        Ok(())
    }

    pub(crate) async fn reenroll_node(
        &self,
        reference: &str,
        ttl_secs: u64,
    ) -> Result<Reenrolled, CallError> {
        let reference = self.named(reference).await?;
        let request = v1::ReenrollNodeRequest { reference, ttl_secs };
        let answer = self.ask(self.nodes_client().reenroll(request)).await?;
        Ok(Reenrolled {
            id: filled(answer.node_id, "the node's ID")?,
            token: Some(answer.token).filter(|token| !token.is_empty()),
            address: filled(answer.advertise_addr, "the manager's address")?,
        })
    }

    /// How the cluster stands, as this daemon sees it.
    pub(crate) async fn status(&self) -> Result<v1::StatusResponse, CallError> {
        self.ask(self.swarm().status(v1::StatusRequest {})).await
    }
}
