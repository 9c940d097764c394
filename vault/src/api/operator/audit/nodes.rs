//! Where a page of records comes from: this node's disk, another manager, or a worker by way of the leader.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::node::Role;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_manager::client::audit::{Files, OPENS, Relay, as_open};
use coffer_manager::client::peers;
use coffer_proto::v1;
use tokio::time::timeout;
use tonic::Status;

use crate::api::admission::Reader;

/// Names the node that is asked.
pub(super) const SELF: &str = "self";
/// How long a node may take for one page.
const PAGE_PATIENCE: Duration = Duration::from_secs(10);

/// A node that has records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    /// None for this node where it is no manager.
    pub id: Option<NodeId>,
    pub hostname: String,
    pub is_manager: bool,
}

impl Holder {
    /// As records and cursors name it.
    pub(super) fn name(&self) -> &str {
        self.id.as_ref().map_or(SELF, NodeId::as_str)
    }
}

/// The way to all nodes, for one reader.
pub(super) struct Nodes {
    /// None where this node is no manager.
    pub reader: Option<Reader>,
    pub files: Files,
    pub relay: Arc<Relay>,
    pub is_root: bool,
}

impl Nodes {
    pub(super) fn manager(&self) -> Option<&Manager> {
        Some(&self.reader.as_ref()?.manager)
    }

    /// As this manager knows it: records are read without a majority, too.
    pub(super) fn state(&self) -> State {
        self.manager().map(|manager| manager.consensus().view().state).unwrap_or_default()
    }

    /// This one first. Stock Docker Engines keep no records.
    pub(super) fn all(&self) -> Vec<Holder> {
        let (id, state) = (self.manager().map(Manager::node_id), self.state());
        let hostname = id
            .and_then(|id| state.node(id))
            .map_or_else(coffer_os::hostname, |node| node.hostname.clone());
        let others = state.nodes().filter(|node| Some(node.id) != id && node.engine.is_none());
        let others = others.map(|node| Holder {
            id: Some(node.id),
            hostname: node.hostname.clone(),
            is_manager: node.role == Role::Manager,
        });
        [Holder { id, hostname, is_manager: id.is_some() }].into_iter().chain(others).collect()
    }

    /// Done once this manager has left its cluster, or ends.
    pub(super) fn ended(&self) -> impl Future<Output = ()> + use<> {
        let leads = self.manager().map(|manager| manager.consensus().leads());
        async move {
            let Some(mut leads) = leads else { return pending().await };
            while leads.changed().await.is_ok() {}
        }
    }

    /// The error is the reason, in words.
    pub(super) async fn page(
        &self,
        holder: &Holder,
        asked: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, String> {
        let (is_of_opens, limit) = (asked.log == OPENS, usize::try_from(asked.limit).unwrap_or(0));
        let page = timeout(PAGE_PATIENCE, self.ask(holder, asked)).await;
        let mut page =
            page.map_err(|_| "no answer in time".to_owned())?.map_err(|status| reason(&status))?;
        if !page.error.is_empty() {
            return Err(peers::line(&page.error));
        }
        page.records.truncate(limit);
        if is_of_opens {
            page.records = page.records.into_iter().map(as_open).collect();
        }
        Ok(page)
    }

    async fn ask(
        &self,
        holder: &Holder,
        asked: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, Status> {
        let other = holder.id.zip(self.manager()).filter(|(id, manager)| *id != manager.node_id());
        let Some((id, manager)) = other else {
            return self
                .files
                .page(v1::AuditPageRequest { sync: false, ..asked }, self.is_root)
                .await;
        };
        let (asked, standing) = (
            v1::AuditPageRequest { node: id.to_string(), ..asked },
            manager.consensus().standing(),
        );
        if !holder.is_manager && standing.is_leader {
            return self.relay.ask(id, asked).await;
        }
        let through = if holder.is_manager {
            standing
                .members
                .iter()
                .find(|member| member.node_id == id.as_str())
                .ok_or("it is still joining")
        } else {
            standing.leader_member().ok_or("there is no leader")
        };
        let through = through.map_err(Status::failed_precondition)?;
        let mut client = peers::for_audit(manager.dialer(), &through.node_id);
        Ok(client.read_audit(asked).await?.into_inner())
    }
}

/// Why another node gave no answer.
pub(super) fn reason(status: &Status) -> String {
    peers::line(status.message())
}
