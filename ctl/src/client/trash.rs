//! Calls that list deleted secrets, and that plan a move or a copy.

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
}
