//! The names behind the IDs in records of opens, which hold none. Where lists are refused, as on a worker, there are no names.

use std::collections::BTreeMap;

use vault_core::versioned::Class;

use crate::client::CallError;
use crate::client::Client;
use crate::clock;
use crate::host::Host;
use crate::host::Reading;
use crate::objects::Opened;

/// Names of secrets, configs and services, as far as they were listed.
#[derive(Default)]
pub(super) struct Names {
    /// By ID; none for what was looked for and not found.
    known: BTreeMap<String, Option<String>>,
    /// When the last lists were asked for, in nanoseconds since 1970.
    listed_at: Option<i64>,
}

impl Names {
    /// The name of what has this ID.
    pub(super) fn of(&self, id: &str) -> Option<&str> {
        self.known.get(id)?.as_deref()
    }

    /// Asks for the lists if a record has a new ID that they may have by now.
    pub(super) async fn learn(&mut self, host: &Host, record: &Opened) {
        let ids = [&record.object, &record.service];
        let is_later = self.listed_at.is_none_or(|at| record.at >= at);
        if is_later && ids.iter().any(|id| !self.known.contains_key(*id)) {
            self.listed_at = Some(clock::now_ns());
            // The records are shown all the same, with their IDs.
            self.list(host).await.ok();
        }
        for id in ids {
            self.known.entry(id.clone()).or_default();
        }
    }

    async fn list(&mut self, host: &Host) -> Result<(), CallError> {
        // The records need no majority, so their names must not wait for one.
        let client = Client::connect(&host.reading(Reading::Stale)).await?;
        for class in [Class::Secret, Class::Config] {
            let objects = client.list_secrets(class, Vec::new()).await.unwrap_or_default();
            self.known.extend(objects.into_iter().map(|one| (one.meta.id, Some(one.name))));
        }
        let services = client.list_services().await?.into_iter();
        self.known.extend(services.map(|one| (one.id, Some(one.spec.name.to_string()))));
        Ok(())
    }
}
