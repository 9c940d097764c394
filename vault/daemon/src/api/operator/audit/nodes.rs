//! Fetches pages of audit records from the local disk, from another manager, or from a worker
//! through the leader.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::NodeId;
use coffer_core::node::Role;
use coffer_core::state::State;
use coffer_manager::Manager;
use coffer_manager::client::audit::{Files, OPENS, Relay, sanitize_open_record};
use coffer_manager::client::peers;
use coffer_proto::v1;
use tokio::time::timeout;
use tonic::Status;

use crate::api::admission::Reader;

/// The name for the node that received the query.
pub(super) const SELF: &str = "self";
/// How long a node may take for one page.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A node that has records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AuditNode {
    /// The node's ID, or `None` for the local node if it is not a manager.
    pub id: Option<NodeId>,
    pub hostname: String,
    pub is_manager: bool,
}

impl AuditNode {
    /// Returns the node's name in records and cursors.
    pub(super) fn name(&self) -> &str {
        self.id.as_ref().map_or(SELF, NodeId::as_str)
    }
}

/// One reader's access to the records of all nodes.
pub(super) struct AuditFetcher {
    /// The caller, whose permissions are checked. `None` if this node is not a manager.
    pub reader: Option<Reader>,
    pub files: Files,
    pub relay: Arc<Relay>,
    pub is_root: bool,
}

impl AuditFetcher {
    pub(super) fn manager(&self) -> Option<&Manager> {
        Some(&self.reader.as_ref()?.manager)
    }

    /// Returns this manager's local state, so that records can be read without a majority.
    pub(super) fn state(&self) -> State {
        self.manager().map_or_default(|manager| manager.consensus().view().state)
    }

    /// Lists the nodes with records, starting with this one. Stock Docker Engines keep none.
    pub(super) fn list_nodes(&self) -> Vec<AuditNode> {
        let id = self.manager().map(Manager::node_id);
        let state = self.state();
        let hostname = id
            .and_then(|id| state.node(id))
            .map_or_else(coffer_os::hostname, |node| node.hostname.clone());
        let others = state.nodes().filter(|node| Some(node.id) != id && node.engine.is_none());
        let others = others.map(|node| AuditNode {
            id: Some(node.id),
            hostname: node.hostname.clone(),
            is_manager: node.role == Role::Manager,
        });
        [AuditNode { id, hostname, is_manager: id.is_some() }].into_iter().chain(others).collect()
    }

    /// Completes when this manager leaves its cluster or stops.
    pub(super) fn wait_until_stopped(&self) -> impl Future<Output = ()> + use<> {
        let leadership = self.manager().map(|manager| manager.consensus().watch_is_leader());
        async move {
            let Some(mut leadership) = leadership else { return pending().await };
            while leadership.changed().await.is_ok() {}
        }
    }

    /// Fetches one page. The error is a message for the user.
    pub(super) async fn fetch_page(
        &self,
        node: &AuditNode,
        request: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, String> {
        let is_opens_log = request.log == OPENS;
        let limit = usize::try_from(request.limit).unwrap_or(0);
        let page = timeout(PAGE_TIMEOUT, self.fetch(node, request)).await;
        let mut page = page
            .map_err(|_| "the request timed out".to_owned())?
            .map_err(|status| peers::sanitize_line(status.message()))?;
        if !page.error.is_empty() {
            return Err(peers::sanitize_line(&page.error));
        }
        page.records.truncate(limit);
        if is_opens_log {
            page.records = page.records.into_iter().map(sanitize_open_record).collect();
        }
        Ok(page)
    }

    async fn fetch(
        &self,
        node: &AuditNode,
        request: v1::AuditPageRequest,
    ) -> Result<v1::AuditPage, Status> {
        let remote = node.id.zip(self.manager()).filter(|(id, manager)| *id != manager.node_id());
        let Some((id, manager)) = remote else {
            let request = v1::AuditPageRequest { sync: false, ..request };
            return self.files.page(request, self.is_root).await;
        };

        let request = v1::AuditPageRequest { node: id.to_string(), ..request };
        let raft_status = manager.consensus().raft_status();
        if !node.is_manager && raft_status.is_leader {
            return self.relay.request_page(id, request).await;
        }

        let target = if node.is_manager {
            raft_status.member_by_node_id(id.as_str()).ok_or("it is still joining")
        } else {
            raft_status.leader_member().ok_or("there is no leader")
        };
        let target = target.map_err(Status::failed_precondition)?;

        let mut client = peers::audit_client(manager.dialer(), &target.node_id);
        Ok(client.read_audit(request).await?.into_inner())
    }
}
