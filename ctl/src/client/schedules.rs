//! Calls that change the rotation schedules of secrets.

use coffer_core::secret::Class;
use coffer_proto::v1;

use super::{CallError, Client};

impl Client {
    pub(crate) async fn schedule_secret(
        &self,
        request: v1::ScheduleSecretRequest,
    ) -> Result<(), CallError> {
        self.change(Class::Secret, "Schedule", request).await
    }

    pub(crate) async fn unschedule_secret(&self, reference: &str) -> Result<(), CallError> {
        self.change(Class::Secret, "Unschedule", request(reference)).await
    }

    pub(crate) async fn start_round(&self, reference: &str, force: bool) -> Result<(), CallError> {
        self.change(
            Class::Secret,
            "StartRound",
            v1::ScheduledSecretRequest { force, ..request(reference) },
        )
        .await
    }

    pub(crate) async fn cancel_round(&self, reference: &str) -> Result<(), CallError> {
        self.change(Class::Secret, "CancelRound", request(reference)).await
    }
}

fn request(reference: &str) -> v1::ScheduledSecretRequest {
    v1::ScheduledSecretRequest { reference: reference.to_owned(), force: false }
}
