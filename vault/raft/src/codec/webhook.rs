//! Encoding of the webhook.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::time::Timestamp;
use coffer_core::webhook::{
    DeliveryStatus, Message, Progress, QueuedEvent, ReportedWarning, Webhook, WebhookChange,
};
use coffer_proto::stored;
use coffer_proto::stored::webhook_change::Change;

use super::CodecError;
use super::common::{sealed_from, sealed_to};

pub(super) fn webhook_to(webhook: &Webhook) -> stored::Webhook {
    let DeliveryStatus { delivered, dropped, dropped_at, failure } = webhook.status.clone();
    let queue = webhook.queue.iter().map(|event| stored::WebhookEvent {
        source: event.source.clone(),
        body: event.message.body().to_owned(),
    });
    stored::Webhook {
        endpoint: Some(sealed_to(&webhook.endpoint)),
        version: webhook.version,
        queue: queue.collect(),
        reported: reported_to(webhook.reported.clone()),
        delivered,
        dropped,
        dropped_at: dropped_at.map(Timestamp::nanos),
        failure,
    }
}

pub(super) fn webhook_from(webhook: stored::Webhook) -> Result<Arc<Webhook>, CodecError> {
    let stored::Webhook { version, delivered, dropped, failure, .. } = webhook;
    let dropped_at = webhook.dropped_at.map(Timestamp::from_nanos);
    let event = |stored::WebhookEvent { source, body }| QueuedEvent {
        source,
        message: Message::from_body(&body),
    };
    Ok(Arc::new(Webhook {
        endpoint: sealed_from(webhook.endpoint)?,
        version,
        queue: webhook.queue.into_iter().map(event).collect(),
        reported: reported_from(webhook.reported),
        status: DeliveryStatus { delivered, dropped, dropped_at, failure },
    }))
}

pub(super) fn change_to(change: &WebhookChange) -> stored::WebhookChange {
    let change = match change {
        WebhookChange::Set(endpoint) => Change::Set(sealed_to(endpoint)),
        WebhookChange::Remove => Change::Remove(true),
        WebhookChange::Record(progress) => Change::Record(stored::WebhookProgress {
            version: progress.version,
            finished: progress.finished.iter().cloned().collect(),
            reported: reported_to(progress.reported.clone()),
            delivered: progress.delivered,
            dropped: progress.dropped,
            failure: progress.failure.clone(),
        }),
    };
    stored::WebhookChange { change: Some(change) }
}

pub(super) fn change_from(change: stored::WebhookChange) -> Result<WebhookChange, CodecError> {
    Ok(match change.change.ok_or(CodecError::UnknownAction)? {
        Change::Set(endpoint) => WebhookChange::Set(sealed_from(Some(endpoint))?),
        Change::Remove(_) => WebhookChange::Remove,
        Change::Record(progress) => WebhookChange::Record(Box::new(Progress {
            version: progress.version,
            finished: progress.finished.into_iter().collect(),
            reported: reported_from(progress.reported),
            delivered: progress.delivered,
            dropped: progress.dropped,
            failure: progress.failure,
        })),
    })
}

fn reported_to(warnings: BTreeMap<String, ReportedWarning>) -> Vec<stored::ReportedWarning> {
    let convert =
        |(id, ReportedWarning { text, digest })| stored::ReportedWarning { id, text, digest };
    warnings.into_iter().map(convert).collect()
}

fn reported_from(warnings: Vec<stored::ReportedWarning>) -> BTreeMap<String, ReportedWarning> {
    let convert =
        |stored::ReportedWarning { id, text, digest }| (id, ReportedWarning { text, digest });
    warnings.into_iter().map(convert).collect()
}
