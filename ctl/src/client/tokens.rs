//! Calls for additional join tokens, which exist alongside the default worker and manager tokens.

use coffer_proto::api;
use coffer_proto::v1::{self, CreateTokenResponse, Token};

use super::{CallError, Client, require};

impl Client {
    pub(crate) async fn create_token(
        &self,
        role: v1::NodeRole,
        ttl_secs: Option<u64>,
        uses: Option<u32>,
    ) -> Result<CreateTokenResponse, CallError> {
        let request = v1::CreateTokenRequest { role: role.into(), ttl_secs, uses };
        let response = self.call(api::tokens::CREATE, request).await?;
        require(response.listed.as_ref().map_or("", |token| &token.id), "the token's ID")?;
        require(&response.token, "the token")?;
        require(&response.advertise_addr, "the manager's address")?;
        Ok(response)
    }

    pub(crate) async fn tokens(&self) -> Result<Vec<Token>, CallError> {
        let response = self.call(api::tokens::LIST, v1::ListTokensRequest {}).await?;
        Ok(response.tokens)
    }
}
