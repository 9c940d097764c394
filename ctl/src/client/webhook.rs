//! Calls for the webhook.

use coffer_proto::v1;
use coffer_proto::v1::webhook_client::WebhookClient;

use super::{CallError, Channel, Client};

impl Client {
    fn webhook_client(&self) -> WebhookClient<Channel> {
        WebhookClient::new(self.channel.clone())
    }

    pub(crate) async fn set_webhook(
        &self,
        request: v1::SetWebhookRequest,
    ) -> Result<v1::SetWebhookResponse, CallError> {
        self.request(self.webhook_client().set(request)).await
    }

    pub(crate) async fn webhook(&self) -> Result<v1::WebhookState, CallError> {
        self.request(self.webhook_client().inspect(v1::WebhookRequest {})).await
    }

    pub(crate) async fn test_webhook(&self) -> Result<(), CallError> {
        self.request(self.webhook_client().test(v1::WebhookRequest {})).await.map(drop)
    }

    pub(crate) async fn remove_webhook(&self) -> Result<(), CallError> {
        self.request(self.webhook_client().remove(v1::WebhookRequest {})).await.map(drop)
    }
}
