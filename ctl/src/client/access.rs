//! Who may do what. The answers are only shown, and so they are handed on as they come.

use proto::v1;
use proto::v1::access_client::AccessClient;

use super::CallError;
use super::Channel;
use super::Client;
impl Client {
    pub(super) fn access(&self) -> AccessClient<Channel> {
        AccessClient::new(self.channel.clone())
    }

    pub(crate) async fn logout(&self) -> Result<(), CallError> {
        self.ask(self.access().logout(v1::LogoutRequest {})).await.map(drop)
    }
}
