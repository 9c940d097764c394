//! Starts and stops this node's agent, and keeps it running across role changes.

use std::sync::Arc;

use coffer_agent::volumes::Volumes;
use coffer_agent::{AgentHandle, AgentSetup, Budget, HandedOverTask, RoleHandle};
use coffer_runner::Engine;

use super::Daemon;

/// The choice of whether this node's tasks stop when it gives up a role.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskDisposition {
    Stop,
    /// The tasks keep running, because the node is switching to the other role.
    Keep,
}

impl Daemon {
    /// Returns the agent's configuration, which is the same in both roles.
    fn setup(&self) -> AgentSetup {
        let mut hidden_paths = vec![];
        if self.config.is_rootless {
            // Hide the cgroup mounts and the daemon's directories. In rootless mode, tasks run as
            // the daemon's user, so they could otherwise raise their own limits and read the
            // daemon's files.
            hidden_paths.extend(self.config.confiner.mounts());
            hidden_paths.extend([self.config.state_dir.clone(), self.config.run_dir.clone()]);
        }

        AgentSetup {
            delivery: Arc::clone(&self.delivery),
            logs: self.logs.clone(),
            offers: Arc::clone(&self.offers),
            budget: Budget::new(self.config.task_data_bytes),
            starts_tasks: self.config.starts_tasks,
            private_images: self.config.state_dir.join("private-images"),
            is_rootless: self.config.is_rootless,
            hide: hidden_paths,
            confiner: self.config.confiner.clone(),
            engine: self.config.engine.clone().map(Engine::at),
            network_pool: self.config.network_pool,
            run_dir: self.config.run_dir.clone(),
            supervisor: self.config.inheritance.supervisor.clone(),
            volumes: self.config.volumes.clone(),
        }
    }

    /// Returns this node's volumes, or `None` for a rootless daemon.
    pub(crate) fn volumes(&self) -> Option<&Arc<Volumes>> {
        self.config.volumes.as_ref()
    }

    /// Starts the agent, or switches the running agent to this node's new role.
    pub(super) fn set_agent_role(&self, role: RoleHandle) {
        match &mut *self.agent.lock() {
            Some(agent) => agent.set_role(Some(role)),
            slot @ None => {
                let setup = self.setup();
                *slot = Some(AgentHandle::start(&self.tasks, role, setup, self.take_inherited()));
            }
        }
    }

    /// Makes the agent drop its reference to the current manager or worker. Also stops the agent if
    /// `tasks` is `TaskDisposition::Stop`.
    pub(super) async fn release_agent(&self, tasks: TaskDisposition) {
        let agent = self.agent.lock().take_if(|_| tasks == TaskDisposition::Stop);
        if let Some(agent) = agent {
            agent.stop().await;
        } else if let Some(agent) = &*self.agent.lock() {
            agent.set_role(None);
        }
    }

    /// Returns the services and volumes that hold an expired certificate on this node.
    pub(crate) fn expired_certificates(&self) -> Vec<String> {
        self.agent.lock().iter().flat_map(AgentHandle::expired_certificates).collect()
    }

    /// Takes the inherited tasks, which go to this process's first agent.
    pub(super) fn take_inherited(&self) -> Vec<HandedOverTask> {
        std::mem::take(&mut self.inherited.lock())
    }
}
