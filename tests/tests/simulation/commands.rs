//! The administrative commands, each implemented as one or more calls to a daemon.

use std::sync::Arc;

use coffer_core::cluster::settings::SettingsChange;
use coffer_core::id::NodeId;
use coffer_core::node::{Availability, Role};
use coffer_daemon::node::port::Addresses;
use coffer_daemon::node::{Daemon, NodeChange};
use coffer_manager::{OpenedUnlockKey, RequestContext, RootRotationOptions};

use crate::clients;
use crate::node::error_chain;
use crate::stage::{lock, one_in, random_below, stage};
use crate::task::{Outcome, call};

/// The time limit for a command, in milliseconds. It is longer than any command's own timeout.
const COMMAND_TIMEOUT_MS: u64 = 120_000;

/// A simulated shell that runs administrative commands on one machine.
#[derive(Clone, Copy)]
pub struct Shell {
    node: usize,
    /// How long a command may run before the operator interrupts it with Ctrl-C, in milliseconds.
    limit_ms: u64,
}

impl Shell {
    /// Returns a shell in which every command runs to completion.
    pub fn uninterrupted(node: usize) -> Self {
        Self { node, limit_ms: COMMAND_TIMEOUT_MS }
    }

    /// Returns a shell in which a command is sometimes interrupted.
    pub fn interruptible(node: usize) -> Self {
        let max_ms = if one_in(2) { 60 } else { 1_000 };
        if one_in(5) {
            Self { node, limit_ms: random_below(max_ms) }
        } else {
            Self::uninterrupted(node)
        }
    }

    async fn run<T, F>(
        self,
        name: &'static str,
        target: &str,
        work: impl FnOnce(Arc<Daemon>) -> F,
    ) -> Outcome<T>
    where
        T: Send + 'static,
        F: Future<Output = Outcome<T>> + Send + 'static,
    {
        stage().record_event(|| format!("operator on {}: {name} {target}", self.node));
        let outcome = call(self.node, self.limit_ms, work).await;
        let summary = outcome.as_ref().map(|_| ());
        stage().record_event(|| format!("operator on {}: {name} {target}: {summary:?}", self.node));
        *lock(&stage().succeeded).entry(name).or_default() += u64::from(outcome.is_ok());
        outcome
    }

    /// Runs `cluster init`, and creates the configs that the clients read and write.
    pub async fn init(self, autolock: bool) -> Outcome {
        self.run("init", "", async move |daemon| {
            let init = daemon.init(Addresses::default(), autolock, SettingsChange::default());
            init.await.map_err(error_chain)?.unlock_key.iter().for_each(save_unlock_key);
            clients::create(&*daemon.manager().map_err(error_chain)?).await
        })
        .await
    }

    /// Runs `cluster join-token` on a manager, and then `cluster join` on this machine.
    pub async fn join(self, manager: usize, role: Role) -> Outcome {
        let fetch_tokens =
            async |daemon: Arc<Daemon>| daemon.join_tokens().await.map_err(error_chain);
        let tokens = call(manager, COMMAND_TIMEOUT_MS, fetch_tokens).await?;
        let (name, token) = match role {
            Role::Manager => ("join-manager", tokens.manager),
            Role::Worker => ("join-worker", tokens.worker),
        };
        let remote = stage().addr(manager).to_string();
        self.run(name, "", async move |daemon| {
            let join = daemon.join(remote, token, Availability::Active, Addresses::default());
            let is_done = join.await.map_err(error_chain)?.is_complete;
            if is_done { Ok(()) } else { Err("the join continues in the background".to_owned()) }
        })
        .await
    }

    /// Runs `node promote` or `node demote`.
    pub async fn set_role(self, id: NodeId, role: Role) -> Outcome {
        let name = if role == Role::Manager { "promote" } else { "demote" };
        self.run(name, &label(id), async move |daemon| {
            let change = NodeChange { role: Some(role), ..NodeChange::default() };
            let result = daemon.update_node(RequestContext::default(), id.as_str(), change).await;
            result.map(drop).map_err(error_chain)
        })
        .await
    }

    /// Runs `node rm --force`.
    pub async fn remove(self, id: NodeId) -> Outcome {
        self.run("remove", &label(id), async move |daemon| {
            let result = daemon.remove_node(RequestContext::default(), id.as_str(), true).await;
            result.map(drop).map_err(error_chain)
        })
        .await
    }

    /// Runs `cluster leave`.
    pub async fn leave(self, is_forced: bool) -> Outcome {
        let name = if is_forced { "leave-force" } else { "leave" };
        self.run(name, "", async move |daemon| {
            daemon.leave(is_forced, true).await.map(drop).map_err(error_chain)
        })
        .await
    }

    /// Runs `node renew`.
    pub async fn renew(self, id: NodeId) -> Outcome {
        self.run("renew", &label(id), async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            let result = manager.request_renewal(RequestContext::default(), id.as_str()).await;
            result.map(drop).map_err(error_chain)
        })
        .await
    }

    /// Runs `node reenroll`.
    pub async fn reenroll(self, id: NodeId) -> Outcome {
        self.run("reenroll", &label(id), async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            let result = manager.reenroll(RequestContext::default(), id.as_str(), 86_400).await;
            result.map(drop).map_err(error_chain)
        })
        .await
    }

    /// Runs `cluster ca --rotate`.
    pub async fn rotate_root(self) -> Outcome {
        let options =
            RootRotationOptions { is_for_all: one_in(4), ..RootRotationOptions::default() };
        self.run("rotate-root", "", async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            manager
                .rotate_root(RequestContext::default(), &options)
                .await
                .map(drop)
                .map_err(error_chain)
        })
        .await
    }

    /// Rotates the data key.
    pub async fn rotate_data_key(self) -> Outcome {
        self.run("rotate-data-key", "", async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            manager.rotate_keys(RequestContext::default()).await.map_err(error_chain)
        })
        .await
    }

    /// Runs `cluster update --autolock`.
    pub async fn set_autolock(self, is_enabled: bool) -> Outcome {
        let name = if is_enabled { "autolock-on" } else { "autolock-off" };
        let pending = self.run(name, "", async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            manager.set_autolock(RequestContext::default(), is_enabled).await.map_err(error_chain)
        });
        match pending.await? {
            Some(pending) => self.activate(pending).await,
            None => Ok(()),
        }
    }

    /// Runs `cluster unlock-key --rotate`.
    pub async fn rotate_unlock_key(self) -> Outcome {
        let pending = self.run("rotate-unlock-key", "", async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            manager.rotate_unlock_key(RequestContext::default()).await.map_err(error_chain)
        });
        self.activate(pending.await?).await
    }

    /// Saves a pending unlock key for the operator and then activates it, in the same order as
    /// `coffer`.
    async fn activate(self, pending_key: OpenedUnlockKey) -> Outcome {
        save_unlock_key(&pending_key);
        let version = pending_key.version;
        self.run("activate-unlock-key", "", async move |daemon| {
            let manager = daemon.manager().map_err(error_chain)?;
            manager
                .activate_unlock_key(RequestContext::default(), version)
                .await
                .map_err(error_chain)
        })
        .await
    }
}

/// Saves an unlock key returned by a command, so that the operator can unlock managers with it.
fn save_unlock_key(unlock_key: &OpenedUnlockKey) {
    lock(&stage().unlock_keys).push(unlock_key.key.to_text().to_string());
}

/// Formats a node's ID and machine for the trace.
pub fn label(id: NodeId) -> String {
    format!("{id} at {:?}", stage().machine_of(id))
}
