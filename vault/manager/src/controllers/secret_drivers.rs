//! Fetches secret values from plugins, using Docker's secret plugin protocol. A manager fetches a
//! value on request, and the leader also refreshes it periodically if the secret is configured for
//! that. The value is stored as a normal version. Only a caller who creates or rotates a secret
//! waits for a plugin, and a plugin failure never affects tasks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use coffer_core::id::ObjectId;
use coffer_core::keys::seal::{Plaintext, ValueSizeError};
use coffer_core::labels::Labels;
use coffer_core::name::SecretName;
use coffer_core::secret::Class;
use coffer_core::secret::driver::{Driver, DriverName};
use coffer_core::state::State;
use coffer_http::unix::{LocalError, UnixClient};
use coffer_os::error_chain::chain;
use coffer_raft::View;
use hyper::Method;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{Controller, Next};
use crate::manager::{CallError, Manager, NextVersion, Readers, RequestContext};

/// The interface that a secret plugin must implement.
const KIND: &str = "secretprovider";
/// The interval between checks for secrets that are due for a refresh.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The check interval while no secret has a refresh configured.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// An error from fetching a value from a plugin.
#[derive(Debug, thiserror::Error)]
pub enum PluginError {
    #[error("plugin \"{0}\" not found: it must listen on {1} on every manager")]
    NotFound(DriverName, String),
    #[error("cannot call plugin \"{0}\"")]
    Call(DriverName, #[source] LocalError),
    #[error("plugin \"{0}\" is not a secret provider")]
    Kind(DriverName),
    #[error("plugin \"{0}\": {1}")]
    Refused(DriverName, String),
    #[error("plugin \"{0}\": the value is not valid base64")]
    Garbled(DriverName),
    #[error(
        "plugin \"{0}\" requires a separate value for each task (DoNotReuse), which is not supported"
    )]
    NotReusable(DriverName),
    #[error(transparent)]
    Size(#[from] ValueSizeError),
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Activation {
    implements: Option<Vec<String>>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct SecretRequest<'a> {
    secret_name: &'a str,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    secret_labels: &'a BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct SecretResponse {
    /// The Base64-encoded value.
    value: Option<String>,
    err: Option<String>,
    do_not_reuse: bool,
}

/// Asks a plugin for a secret's value.
pub async fn fetch(
    dir: &Path,
    driver: &DriverName,
    name: &SecretName,
    labels: &Labels,
) -> Result<Plaintext, PluginError> {
    let socket = dir.join(format!("{driver}.sock"));
    if !socket.exists() {
        return Err(PluginError::NotFound(driver.clone(), socket.display().to_string()));
    }
    let plugin = UnixClient::at(socket);
    let to_error = |error| PluginError::Call(driver.clone(), error);
    let activation: Activation =
        plugin.call_as(Method::POST, "/Plugin.Activate", None).await.map_err(to_error)?;
    if !activation.implements.iter().flatten().any(|kind| kind == KIND) {
        return Err(PluginError::Kind(driver.clone()));
    }
    let request = SecretRequest { secret_name: name.as_str(), secret_labels: labels.as_map() };
    let request = serde_json::to_value(request).expect("all map keys are strings");
    let response = plugin.call_as(Method::POST, "/SecretProvider.GetSecret", Some(request)).await;
    let response: SecretResponse = response.map_err(to_error)?;
    // The response buffers contain the secret value, but they are wiped when they are freed.
    if let Some(error) = response.err.filter(|error| !error.is_empty()) {
        return Err(PluginError::Refused(driver.clone(), error));
    }
    if response.do_not_reuse {
        return Err(PluginError::NotReusable(driver.clone()));
    }
    let value = STANDARD.decode(response.value.unwrap_or_default());
    let value = Plaintext::new(value.map_err(|_| PluginError::Garbled(driver.clone()))?);
    Ok(value.checked(Class::Secret)?)
}

/// The controller that periodically refreshes plugin-backed secrets on the leader.
pub struct SecretDrivers {
    /// The directory that contains the plugin sockets.
    dir: PathBuf,
    /// The last time that each secret was fetched since this manager became the leader.
    fetched_at: BTreeMap<ObjectId, Instant>,
}

impl SecretDrivers {
    pub fn at(dir: PathBuf) -> Self {
        Self { dir, fetched_at: BTreeMap::new() }
    }
}

impl Controller for SecretDrivers {
    const NAME: &'static str = "secret-drivers";
    const RETRY: Duration = POLL_INTERVAL;
    type Watched = (u64, u64);
    type Error = RefreshError;

    fn watched(&self, state: &State) -> (u64, u64) {
        (state.workload_index(), state.delivery_index())
    }

    async fn step(
        &mut self,
        manager: &Arc<Manager>,
        view: &View,
        is_leader: bool,
    ) -> Result<Next, RefreshError> {
        let drivers = view.state.drivers();
        let drivers = drivers.filter(|(_, driver)| driver.refresh_secs > 0);
        let due: Vec<_> = drivers.map(|(id, driver)| (id, Arc::clone(driver))).collect();
        self.fetched_at.retain(|id, _| due.iter().any(|(due_id, _)| due_id == id));
        if !is_leader {
            self.fetched_at.clear();
        }
        let mut last_error = None;
        for (id, driver) in due.iter().filter(|_| is_leader) {
            let fetched_at = self.fetched_at.entry(*id).or_insert_with(Instant::now);
            if fetched_at.elapsed() < Duration::from_secs(driver.refresh_secs.into()) {
                continue;
            }
            *fetched_at = Instant::now();
            if let Err(error) = refresh(manager, &self.dir, *id, driver).await {
                let text = chain(&error);
                tracing::warn!(secret = %id, error = text, "cannot refresh a secret from its driver; keeping the current value");
                last_error = Some(error);
            }
        }
        match last_error {
            Some(error) => Err(error),
            // Keep polling, because creating a secret does not change the watched indexes.
            None if due.is_empty() => Ok(Next::Within(IDLE_POLL_INTERVAL)),
            None => Ok(Next::Within(POLL_INTERVAL)),
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum RefreshError {
    #[error(transparent)]
    Plugin(#[from] PluginError),
    #[error(transparent)]
    Value(#[from] crate::manager::ValueError),
    #[error(transparent)]
    Call(#[from] CallError),
}

/// Fetches a secret's value, and adds a version if it has changed.
async fn refresh(
    manager: &Manager,
    dir: &Path,
    id: ObjectId,
    driver: &Driver,
) -> Result<(), RefreshError> {
    let view = manager.consensus().view();
    let Some(secret) = view.state.secrets().get(id).cloned() else { return Ok(()) };
    drop(view);
    if secret.canary > 0 {
        // A canary is in progress, and a new version would reach all tasks untested.
        return Ok(());
    }
    let value = fetch(dir, &driver.name, &secret.name, &secret.labels).await?;
    if manager.is_current(Class::Secret, &secret, &value)? {
        return Ok(());
    }
    // Make the update conditional, so that a concurrent change to the secret takes precedence.
    let expected = Some(secret.meta.version_index);
    let next =
        NextVersion { reference: id.to_string(), value, expected, is_object: false, expires: None };
    manager
        .rotate_secrets(RequestContext::default(), Class::Secret, vec![next], Readers::All, None)
        .await?;
    tracing::info!(secret = %id, driver = %driver.name, "a secret's driver returned a new value");
    Ok(())
}
