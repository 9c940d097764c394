//! The `Webhook` service. All of its calls require an admin over `*`.

use std::sync::Arc;

use coffer_core::cluster::Cluster;
use coffer_core::number::saturate;
use coffer_core::state::command::{Action, ClusterAction};
use coffer_core::webhook::{Endpoint, Message, Webhook, WebhookChange, encode_key};
use coffer_os::entropy;
use coffer_os::error_chain::chain;
use coffer_proto::v1;
use coffer_raft::View;
use tonic::{Request, Response, Status};
use zeroize::Zeroizing;

use crate::api::Reply;
use crate::api::convert::request_context;
use crate::api::errors::invalid;
use crate::node::Daemon;

impl v1::webhook_server::Webhook for Daemon {
    async fn set(&self, request: Request<v1::SetWebhookRequest>) -> Reply<v1::SetWebhookResponse> {
        let context = request_context(&request);
        let manager = self.manager()?;
        let v1::SetWebhookRequest { url, key, ca } = request.into_inner();
        let url = Zeroizing::new(url);
        let is_generated = key.is_none();
        let generate = || encode_key(&*Zeroizing::<[u8; 32]>::new(entropy::random()));
        let key = key.map_or_else(generate, Zeroizing::new);
        let endpoint = Endpoint::parse(&url, &key, &ca).map_err(invalid)?;
        if endpoint.ca().is_some() && coffer_tls::issuer_roots(endpoint.ca()).is_err() {
            return Err(Status::invalid_argument("--ca must contain a CA certificate in PEM"));
        }
        manager.set_webhook(context, &endpoint).await?;
        let generated_key = is_generated.then(|| key.to_string());
        Ok(Response::new(v1::SetWebhookResponse { generated_key }))
    }

    async fn inspect(&self, request: Request<v1::WebhookRequest>) -> Reply<v1::WebhookState> {
        let (manager, view, _) = self.view_for(&request).await?;
        let (cluster, webhook) = require_webhook(&view)?;
        let endpoint = manager.open_webhook(cluster)?;
        Ok(Response::new(v1::WebhookState {
            origin: endpoint.origin(),
            has_ca: endpoint.ca().is_some(),
            queued: saturate(webhook.queue.len()),
            delivered: webhook.status.delivered,
            dropped: webhook.status.dropped,
            failure: webhook.status.failure.clone().unwrap_or_default(),
            warnings: webhook.reported.keys().cloned().collect(),
        }))
    }

    async fn test(&self, request: Request<v1::WebhookRequest>) -> Reply<v1::WebhookResponse> {
        let (manager, view, _) = self.view_for(&request).await?;
        let (cluster, _) = require_webhook(&view)?;
        let message = Message::test(cluster.id, manager.now());
        manager.post_to_webhook(cluster, &message).await.map_err(|error| {
            Status::failed_precondition(format!(
                "cannot deliver the test message: {}. Check the receiver, or correct the URL or --ca with: coffer webhook set",
                chain(&error)
            ))
        })?;
        Ok(Response::new(v1::WebhookResponse {}))
    }

    async fn remove(&self, request: Request<v1::WebhookRequest>) -> Reply<v1::WebhookResponse> {
        let context = request_context(&request);
        let manager = self.manager()?;
        let action = Action::Cluster(ClusterAction::Webhook(WebhookChange::Remove));
        manager.act_for(context, action).await?;
        Ok(Response::new(v1::WebhookResponse {}))
    }
}

fn require_webhook(view: &View) -> Result<(&Arc<Cluster>, &Arc<Webhook>), Status> {
    let configured = view.state.cluster().zip(view.state.webhook());
    configured
        .ok_or_else(|| Status::not_found("no webhook is set; to set one, run: coffer webhook set"))
}
