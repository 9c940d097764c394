//! Calls that undelete, purge, rename and copy secrets.

use coffer_core::kv;
use coffer_core::state::Transfer;
use coffer_proto::{api, v1};

use super::{CallError, Client, all_pages};

impl Client {
    /// Lists the deleted secrets that match the filters, by name and then oldest first.
    pub(crate) async fn list_deleted(
        &self,
        filters: Vec<(String, String)>,
    ) -> Result<Vec<v1::DeletedSecret>, CallError> {
        let filters: Vec<_> =
            filters.into_iter().map(|(key, value)| v1::Filter { key, value }).collect();
        let fetch_page = async |after| {
            let request =
                v1::ListSecretsRequest { after, filters: filters.clone(), ..Default::default() };
            let page = self.call(api::secrets::LIST_DELETED, request).await?;
            Ok((page.secrets, page.next))
        };
        all_pages("deleted secrets", fetch_page).await
    }

    pub(crate) async fn undelete_secrets(&self, references: Vec<String>) -> Result<(), CallError> {
        self.call(api::secrets::UNDELETE, v1::UndeleteSecretsRequest { references }).await.map(drop)
    }

    pub(crate) async fn undelete_version(&self, name: &str, number: u32) -> Result<(), CallError> {
        let path = kv::path_of(name);
        let mark = v1::KvMark::Undelete.into();
        let request = v1::KvMarkRequest { path, mark, versions: vec![number] };
        self.call(api::kv::MARK, request).await.map(drop)
    }

    pub(crate) async fn purge_secret(
        &self,
        reference: &str,
    ) -> Result<v1::PurgeSecretResponse, CallError> {
        let request = v1::RemoveSecretRequest { reference: reference.to_owned() };
        self.call(api::secrets::PURGE, request).await
    }

    pub(crate) async fn plan_transfer(
        &self,
        transfer: Transfer,
        source: String,
        target: String,
    ) -> Result<v1::TransferPlan, CallError> {
        let request =
            v1::PlanTransferRequest { source, target, is_move: transfer == Transfer::Move };
        self.call(api::secrets::PLAN_TRANSFER, request).await
    }

    pub(crate) async fn transfer_secret(
        &self,
        transfer: Transfer,
        source: String,
        target: String,
    ) -> Result<(), CallError> {
        let method = match transfer {
            Transfer::Move => api::secrets::RENAME,
            Transfer::Copy => api::secrets::COPY,
        };
        self.call(method, v1::TransferRequest { source, target }).await.map(drop)
    }
}
