//! Calls that change the rotation schedules of secrets.

use coffer_core::secret::Class;
use coffer_proto::{api, v1};

use super::{CallError, Client};

impl Client {
    pub(crate) async fn schedule_secret(
        &self,
        request: v1::ScheduleSecretRequest,
    ) -> Result<(), CallError> {
        self.call(api::secrets::SCHEDULE, request).await.map(drop)
    }

    pub(crate) async fn unschedule_secret(&self, reference: &str) -> Result<(), CallError> {
        self.call(api::secrets::UNSCHEDULE, request(reference)).await.map(drop)
    }

    pub(crate) async fn start_round(&self, reference: &str, force: bool) -> Result<(), CallError> {
        self.call(
            api::secrets::START_ROUND,
            v1::ScheduledSecretRequest { force, ..request(reference) },
        )
        .await
        .map(drop)
    }

    pub(crate) async fn cancel_round(&self, reference: &str) -> Result<(), CallError> {
        self.call(api::secrets::CANCEL_ROUND, request(reference)).await.map(drop)
    }
}

fn request(reference: &str) -> v1::ScheduledSecretRequest {
    v1::ScheduledSecretRequest { reference: reference.to_owned(), force: false }
}
