//! Calls for ACME's external account keys.

use coffer_proto::{api, v1};

use super::{CallError, Client, all_pages, require};

impl Client {
    pub(crate) async fn create_acme_key(
        &self,
        request: v1::CreateAcmeKeyRequest,
    ) -> Result<v1::CreateAcmeKeyResponse, CallError> {
        let response = self.call(api::acme_keys::CREATE, request).await?;
        require(&response.hmac_key, "the HMAC key")?;
        Ok(response)
    }

    pub(crate) async fn acme_keys(&self) -> Result<Vec<v1::AcmeKey>, CallError> {
        let fetch_page = async |after| {
            let request = v1::ListAcmeKeysRequest { after };
            let keys = self.call(api::acme_keys::LIST, request).await?.keys;
            let next = keys.last().map_or_default(|key| key.id.clone());
            Ok((keys, next))
        };
        all_pages("ACME keys", fetch_page).await
    }
}
