//! The daemon's handle to its agent. The agent lives as long as the node is in a cluster. A
//! promotion or demotion only replaces its role handle, so tasks keep running.

use std::collections::BTreeSet;
use std::sync::Arc;

use coffer_os::side_runtime::SideRuntime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::certificates::CertificateClient;
use super::{AgentSetup, HandedOverTask, RoleHandle};

/// A running agent.
pub struct AgentHandle {
    role: watch::Sender<Option<RoleHandle>>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
    certificates: Arc<CertificateClient>,
}

impl AgentHandle {
    /// Starts the agent, which takes over the `inherited` tasks of the previous daemon.
    pub fn start(
        runtime: &SideRuntime,
        role: RoleHandle,
        setup: AgentSetup,
        inherited: Vec<HandedOverTask>,
    ) -> Self {
        let node_id = role.node_id();
        let (role, roles) = watch::channel(Some(role));
        let (stop, stopped) = watch::channel(false);
        let certificates = Arc::new(CertificateClient::new(roles.clone()));
        let agent =
            super::serve(node_id, roles, Arc::clone(&certificates), setup, inherited, stopped);
        Self { role, stop, task: runtime.spawn(agent), certificates }
    }

    /// Returns the services and volumes that hold an expired certificate on this node.
    pub fn expired_certificates(&self) -> BTreeSet<String> {
        self.certificates.expired()
    }

    /// Replaces the role handle. While there is none, reports are queued.
    pub fn set_role(&self, role: Option<RoleHandle>) {
        self.role.send_replace(role);
    }

    /// Stops all tasks, and reports their final states if a manager is reachable.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        // A panic in the agent was already logged.
        self.task.await.ok();
        self.role.send_replace(None);
    }
}
