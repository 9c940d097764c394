//! Calls for additional join tokens, which exist alongside the default worker and manager tokens.

use coffer_proto::v1::tokens_client::TokensClient;
use coffer_proto::v1::{self, CreateTokenResponse, Token};

use super::{CallError, Channel, Client, require};

impl Client {
    fn tokens_client(&self) -> TokensClient<Channel> {
        TokensClient::new(self.channel.clone())
    }

    pub(crate) async fn create_token(
        &self,
        role: v1::NodeRole,
        ttl_secs: Option<u64>,
        uses: Option<u32>,
    ) -> Result<CreateTokenResponse, CallError> {
        let request = v1::CreateTokenRequest { role: role.into(), ttl_secs, uses };
        let response = self.request(self.tokens_client().create(request)).await?;
        require(response.listed.as_ref().map_or("", |token| &token.id), "the token's ID")?;
        require(&response.token, "the token")?;
        require(&response.advertise_addr, "the manager's address")?;
        Ok(response)
    }

    pub(crate) async fn tokens(&self) -> Result<Vec<Token>, CallError> {
        let response = self.request(self.tokens_client().list(v1::ListTokensRequest {})).await?;
        Ok(response.tokens)
    }

    pub(crate) async fn revoke_token(&self, reference: &str) -> Result<(), CallError> {
        let request = v1::RevokeTokenRequest { reference: reference.to_owned() };
        self.request(self.tokens_client().revoke(request)).await?;
        Ok(())
    }
}
