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
use super::common::{decode_sealed, encode_sealed};

pub(super) fn encode_webhook(webhook: &Webhook) -> stored::Webhook {
    let DeliveryStatus { delivered, dropped, dropped_at, failure } = webhook.status.clone();
    let queue = webhook.queue.iter().map(|event| stored::WebhookEvent {
        source: event.source.clone(),
        body: event.message.body().to_owned(),
    });
    stored::Webhook {
        endpoint: Some(encode_sealed(&webhook.endpoint)),
        version: webhook.version,
        queue: queue.collect(),
        reported: encode_reported(webhook.reported.clone()),
        delivered,
        dropped,
        dropped_at: dropped_at.map(Timestamp::nanos),
        failure,
    }
}

pub(super) fn decode_webhook(webhook: stored::Webhook) -> Result<Arc<Webhook>, CodecError> {
    let stored::Webhook { version, delivered, dropped, failure, .. } = webhook;
    let dropped_at = webhook.dropped_at.map(Timestamp::from_nanos);
    let event = |stored::WebhookEvent { source, body }| QueuedEvent {
        source,
        message: Message::from_body(&body),
    };
    Ok(Arc::new(Webhook {
        endpoint: decode_sealed(webhook.endpoint)?,
        version,
        queue: webhook.queue.into_iter().map(event).collect(),
        reported: decode_reported(webhook.reported),
        status: DeliveryStatus { delivered, dropped, dropped_at, failure },
    }))
}

pub(super) fn encode_change(change: &WebhookChange) -> stored::WebhookChange {
    let change = match change {
        WebhookChange::Set(endpoint) => Change::Set(encode_sealed(endpoint)),
        WebhookChange::Remove => Change::Remove(true),
        WebhookChange::Record(progress) => Change::Record(stored::WebhookProgress {
            version: progress.version,
            finished: progress.finished.iter().cloned().collect(),
            reported: encode_reported(progress.reported.clone()),
            delivered: progress.delivered,
            dropped: progress.dropped,
            failure: progress.failure.clone(),
        }),
    };
    stored::WebhookChange { change: Some(change) }
}

pub(super) fn decode_change(change: stored::WebhookChange) -> Result<WebhookChange, CodecError> {
    Ok(match change.change.ok_or(CodecError::UnknownAction)? {
        Change::Set(endpoint) => WebhookChange::Set(decode_sealed(Some(endpoint))?),
        Change::Remove(_) => WebhookChange::Remove,
        Change::Record(progress) => WebhookChange::Record(Box::new(Progress {
            version: progress.version,
            finished: progress.finished.into_iter().collect(),
            reported: decode_reported(progress.reported),
            delivered: progress.delivered,
            dropped: progress.dropped,
            failure: progress.failure,
        })),
    })
}

fn encode_reported(warnings: BTreeMap<String, ReportedWarning>) -> Vec<stored::ReportedWarning> {
    let convert =
        |(id, ReportedWarning { text, digest })| stored::ReportedWarning { id, text, digest };
    warnings.into_iter().map(convert).collect()
}

fn decode_reported(warnings: Vec<stored::ReportedWarning>) -> BTreeMap<String, ReportedWarning> {
    let convert =
        |stored::ReportedWarning { id, text, digest }| (id, ReportedWarning { text, digest });
    warnings.into_iter().map(convert).collect()
}
