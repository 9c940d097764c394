//! Calls that undelete, purge, rename and copy secrets.

use coffer_core::kv;
use coffer_core::secret::Class;
use coffer_core::state::Transfer;
use coffer_proto::v1;
use coffer_proto::v1::kv_client::KvClient;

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
            let page: v1::ListDeletedResponse =
                self.call(Class::Secret, "ListDeleted", request).await?;
            Ok((page.secrets, page.next))
        };
        all_pages("deleted secrets", fetch_page).await
    }

    pub(crate) async fn undelete_secrets(&self, references: Vec<String>) -> Result<(), CallError> {
        self.change(Class::Secret, "Undelete", v1::UndeleteSecretsRequest { references }).await
    }

    pub(crate) async fn undelete_version(&self, name: &str, number: u32) -> Result<(), CallError> {
        let path = kv::path_of(name);
        let mark = v1::KvMark::Undelete.into();
        let request = v1::KvMarkRequest { path, mark, versions: vec![number] };
        self.request(KvClient::new(self.channel.clone()).mark(request)).await.map(drop)
    }

    pub(crate) async fn purge_secret(
        &self,
        reference: &str,
    ) -> Result<v1::PurgeSecretResponse, CallError> {
        let request = v1::RemoveSecretRequest { reference: reference.to_owned() };
        self.call(Class::Secret, "Purge", request).await
    }

    pub(crate) async fn plan_transfer(
        &self,
        transfer: Transfer,
        source: String,
        target: String,
    ) -> Result<v1::TransferPlan, CallError> {
        let request =
            v1::PlanTransferRequest { source, target, is_move: transfer == Transfer::Move };
        self.call(Class::Secret, "PlanTransfer", request).await
    }

    pub(crate) async fn transfer_secret(
        &self,
        transfer: Transfer,
        source: String,
        target: String,
    ) -> Result<(), CallError> {
        let call = match transfer {
            Transfer::Move => "Rename",
            Transfer::Copy => "Copy",
        };
        self.change(Class::Secret, call, v1::TransferRequest { source, target }).await
    }
}
