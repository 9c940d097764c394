//! The controller that sends notifications to the webhook. Unlike the other controllers, it is part
//! of the daemon, because it needs the health that `coffer status` shows. Nothing waits for it.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::cluster::Cluster;
use coffer_core::state::State;
use coffer_core::state::command::{Action, ClusterAction};
use coffer_core::webhook::{Attempt, Message, Outbox, WebhookChange};
use coffer_manager::controllers::{Controller, Next, consensus_stopped, run};
use coffer_manager::{CallError, Manager};
use coffer_raft::{RaftStatus, View};
use tokio::time::Instant;

use crate::metrics::cluster_health::ClusterHealth;

/// The pause after each message. Slack accepts one message a second.
const INTERVAL: Duration = Duration::from_secs(1);

/// Sends notifications until consensus stops. A slow receiver does not delay the shutdown.
pub(crate) async fn notify(manager: Arc<Manager>) {
    let mut leadership = manager.consensus().watch_is_leader();
    let notifier = Notifier { outbox: Outbox::default(), started: Instant::now() };
    tokio::select! {
        () = run(notifier, manager) => {}
        () = consensus_stopped(&mut leadership) => {}
    }
}

struct Notifier {
    outbox: Outbox,
    started: Instant,
}

impl Controller for Notifier {
    const NAME: &'static str = "webhook";
    const RETRY: Duration = INTERVAL;
    /// Whether a webhook is set.
    type Watched = bool;
    type Error = CallError;

    fn watched(&self, state: &State) -> bool {
        state.webhook().is_some()
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        _is_leader: bool,
    ) -> Result<Next, CallError> {
        if !self.watched(&view.state) {
            self.outbox = Outbox::default();
            return Ok(Next::Change);
        }
        Box::pin(self.check_health(manager)).await;
        Box::pin(self.send_next(manager)).await?;
        Ok(Next::After(INTERVAL))
    }
}

impl Notifier {
    fn elapsed_secs(&self) -> u64 {
        self.started.elapsed().as_secs()
    }

    async fn check_health(&mut self, manager: &Manager) {
        let raft = manager.consensus().raft_status();
        if !self.outbox.needs_check(raft.leader.is_some() && !raft.is_leader, self.elapsed_secs()) {
            return;
        }
        let ClusterHealth { view, raft_status, facts, .. } = ClusterHealth::collect(manager).await;
        if let Some(webhook) = view.state.webhook() {
            let cluster = manager.membership().cluster;
            let term = term_as_leader(&raft_status);
            self.outbox.observe(cluster, webhook, &facts, term, self.elapsed_secs());
        }
    }

    async fn send_next(&mut self, manager: &Manager) -> Result<(), CallError> {
        let cluster = manager.consensus().with_state(|state| state.cluster().cloned());
        let Some(cluster) = cluster else { return Ok(()) };
        let Some(webhook) = &cluster.webhook else { return Ok(()) };
        self.outbox.discard_stale(webhook, term_as_leader(&manager.consensus().raft_status()));
        if let Some(message) = self.outbox.next_message(webhook, self.elapsed_secs()) {
            let attempt = post(manager, &cluster, &message).await;
            self.outbox.record_attempt(&message, attempt, self.elapsed_secs());
        }
        if let Some(progress) = self.outbox.progress(webhook) {
            let change = WebhookChange::Record(Box::new(progress));
            manager.act(Action::Cluster(ClusterAction::Webhook(change))).await?;
            self.outbox.mark_progress_applied();
        }
        Ok(())
    }
}

fn term_as_leader(raft: &RaftStatus) -> Option<u64> {
    raft.is_leader.then_some(raft.term)
}

async fn post(manager: &Manager, cluster: &Cluster, message: &Message) -> Attempt {
    let Err(error) = manager.post_to_webhook(cluster, message).await else {
        return Attempt::Delivered;
    };
    tracing::warn!(%error, id = message.id(), "cannot deliver a notification to the webhook");
    error.into()
}
