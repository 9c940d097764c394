//! Calls for the webhook.

use coffer_proto::{api, v1};

use super::{CallError, Client};

impl Client {
    pub(crate) async fn set_webhook(
        &self,
        request: v1::SetWebhookRequest,
    ) -> Result<v1::SetWebhookResponse, CallError> {
        self.call(api::webhook::SET, request).await
    }

    pub(crate) async fn webhook(&self) -> Result<v1::WebhookState, CallError> {
        self.call(api::webhook::INSPECT, v1::WebhookRequest {}).await
    }

    pub(crate) async fn test_webhook(&self) -> Result<(), CallError> {
        self.call(api::webhook::TEST, v1::WebhookRequest {}).await.map(drop)
    }

    pub(crate) async fn remove_webhook(&self) -> Result<(), CallError> {
        self.call(api::webhook::REMOVE, v1::WebhookRequest {}).await.map(drop)
    }
}
