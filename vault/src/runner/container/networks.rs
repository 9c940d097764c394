//! The bridges of the local engine that stand for networks with a name.

use hyper::Method;
use serde_json::{Value, json};
use vault_core::service::NETWORK_LABEL;

use super::engine::Engine;
use crate::os::unix_http::{LocalError, quoted};

/// Why a container is not in its network.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BridgeError {
    #[error(
        "this node's Docker Engine has a network {0} that Coffer did not make: remove it there, or give the service's network another name"
    )]
    Foreign(String),
    #[error("network {name}")]
    Engine { name: String, source: LocalError },
}

impl Engine {
    /// Makes a bridge, unless it is there. Two calls at once could make two of one name.
    pub(crate) async fn make_bridge(&self, name: &str, node_id: &str) -> Result<(), BridgeError> {
        let failed = |source| BridgeError::Engine { name: name.to_owned(), source };
        let known = self.networks(json!({"name": [name]})).await.map_err(failed)?;
        let same: Vec<_> = known.iter().filter(|network| network["Name"] == name).collect();
        if !same.is_empty() {
            // Nobody was asked whether tasks may reach the containers of another one.
            let is_ours = same.iter().all(|network| network["Labels"][NETWORK_LABEL].is_string());
            return if is_ours { Ok(()) } else { Err(BridgeError::Foreign(name.to_owned())) };
        }
        let labels = json!({NETWORK_LABEL: node_id});
        let body =
            json!({"Name": name, "Driver": "bridge", "CheckDuplicate": true, "Labels": labels});
        self.local.ask(Method::POST, "/networks/create", Some(body)).await.map(drop).map_err(failed)
    }

    /// Puts a container that is not started into one more network.
    pub(crate) async fn connect(
        &self,
        container: &str,
        name: &str,
        aliases: Vec<String>,
    ) -> Result<(), BridgeError> {
        let body = json!({"Container": container, "EndpointConfig": {"Aliases": aliases}});
        let path = format!("/networks/{}/connect", quoted(name));
        let connected = self.local.ask(Method::POST, &path, Some(body)).await;
        connected.map(drop).map_err(|source| BridgeError::Engine { name: name.to_owned(), source })
    }

    /// Removes the bridges of a node that no task wants. The engine keeps those that still have a container.
    pub(crate) async fn sweep_bridges(
        &self,
        node_id: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(), LocalError> {
        let known = self.networks(json!({"label": [format!("{NETWORK_LABEL}={node_id}")]})).await?;
        let named = known.iter().filter_map(|one| one["Name"].as_str().zip(one["Id"].as_str()));
        let unwanted: Vec<_> = named.filter(|(name, _)| !is_wanted(name)).collect();
        for (_, id) in unwanted {
            match self.local.ask(Method::DELETE, &format!("/networks/{id}"), None).await {
                Ok(_) | Err(LocalError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn networks(&self, filters: Value) -> Result<Vec<Value>, LocalError> {
        let path = format!("/networks?filters={}", quoted(&filters.to_string()));
        let known = self.local.ask(Method::GET, &path, None).await?;
        Ok(known.as_array().cloned().unwrap_or_default())
    }
}
