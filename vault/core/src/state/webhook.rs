//! Applies changes to the webhook, and queues the events that it reports.

use std::sync::Arc;

use super::{ActionResult, Stamp, State};
use crate::access::{PolicyChange, RequestChange};
use crate::exposure::ClusterKey;
use crate::id::ClusterId;
use crate::secret::Secret;
use crate::secret::rotation::{Rotation, RoundStep};
use crate::state::command::Outcome;
use crate::time::Timestamp;
use crate::webhook::{Message, QueuedEvent, Webhook, WebhookChange};

impl State {
    pub fn webhook(&self) -> Option<&Arc<Webhook>> {
        self.cluster.as_ref()?.webhook.as_ref()
    }

    fn webhook_mut(&mut self) -> Option<(ClusterId, &mut Webhook)> {
        let cluster =
            Arc::make_mut(self.cluster.as_mut().filter(|cluster| cluster.webhook.is_some())?);
        Some((cluster.id, Arc::make_mut(cluster.webhook.as_mut()?)))
    }

    pub(super) fn change_webhook(&mut self, stamp: &Stamp, change: WebhookChange) -> ActionResult {
        let webhook = match change {
            WebhookChange::Set(endpoint) => {
                self.refuse_old_keys([&endpoint])?;
                // Advance the workload index to wake the webhook controller.
                self.workload_index = stamp.index;
                self.track_replacement(ClusterKey::Webhook);
                let queue = self.webhook().map_or_default(|old| old.queue.clone());
                Some(Webhook::new(endpoint, stamp.index, queue))
            }
            WebhookChange::Remove => None,
            WebhookChange::Record(progress) => self.webhook().map(|old| {
                let mut webhook = Webhook::clone(old);
                webhook.record(*progress, stamp.at);
                webhook
            }),
        };
        self.cluster_mut()?.webhook = webhook.map(Arc::new);
        Ok(Outcome::Done)
    }

    /// Forgets all deliveries after a restore. Otherwise a drill would repeat old events, and
    /// report that the warnings of the original cluster have ended.
    pub(super) fn reset_webhook(&mut self) {
        if let Some((_, webhook)) = self.webhook_mut() {
            *webhook = Webhook::new(webhook.endpoint.clone(), webhook.version, Vec::new());
        }
    }

    /// Queues a message if an applied change has opened an access request.
    pub(super) fn notify_access_request(&mut self, change: &PolicyChange) {
        if let PolicyChange::Request(RequestChange::Open(id, requested)) = change {
            let message = |cluster, time| Message::access_requested(cluster, time, *id, requested);
            self.notify(format!("identity {}", requested.identity), message, Webhook::enqueue);
        }
    }

    /// Queues a message if `next` has the first problem in a step of the secret's rotation.
    pub(super) fn notify_rotation_failure(&mut self, secret: &Secret, next: &Rotation) {
        let phase = |rotation: &Rotation| {
            (rotation.failure.is_some(), rotation.failures > 0, rotation.step)
        };
        // A restore pauses every schedule, so report it as one warning instead of many failures. A
        // problem with the job before a round is due is also only a warning, since the job may be
        // about to be created.
        if let Some(problem) = &next.failure
            && next.paused_index.is_none()
            && (next.step != RoundStep::Idle || problem.service.is_empty())
            && secret.rotation().map(phase) != Some(phase(next))
        {
            let name = secret.name.as_str();
            let reason = &problem.reason;
            let message = |cluster, time| Message::rotation_failed(cluster, time, name, reason);
            self.notify(format!("secret {name}"), message, Webhook::supersede);
        }
    }

    fn notify(
        &mut self,
        source: String,
        message: impl FnOnce(ClusterId, Timestamp) -> Message,
        add: fn(&mut Webhook, QueuedEvent, Timestamp),
    ) {
        let now = self.clock;
        if let Some((cluster, webhook)) = self.webhook_mut() {
            add(webhook, QueuedEvent { source, message: message(cluster, now) }, now);
        }
    }
}
