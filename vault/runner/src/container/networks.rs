//! Implements named networks as bridges on the local Docker Engine.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use coffer_core::access::Network;
use coffer_core::service::NETWORK_LABEL;
use coffer_http::unix::{LocalError, percent_encode_for_docker};
use hyper::Method;
use serde::Deserialize;
use serde_json::{Value, json};

use super::engine::Engine;

/// A /16 address range from which each bridge gets a /24. The engine's default pools have room for
/// only 30 bridges, and those bridges would take over the host's routes to most of 172.16.0.0/12
/// and 192.168.0.0/16.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NetworkPool([u8; 2]);

impl NetworkPool {
    /// Parses a range such as `10.213.0.0/16`.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let address = text.strip_suffix("/16").and_then(|address| address.parse::<Ipv4Addr>().ok());
        match address.map(|address| address.octets()) {
            Some([a, b, 0, 0]) => Ok(Self([a, b])),
            _ => Err("expected a /16 network, such as 10.213.0.0/16"),
        }
    }

    /// Returns the first /24 that does not overlap any subnet in `used_subnets`.
    fn free_subnet(self, used_subnets: &[String]) -> Option<String> {
        let Self([a, b]) = self;
        let is_free = |c: &u8| {
            let prefix = format!("{a}.{b}.{c}.");
            let address = IpAddr::from([a, b, *c, 0]);
            let covers = |subnet: &String| {
                Network::parse(subnet).is_ok_and(|subnet| subnet.contains(address))
            };
            !used_subnets.iter().any(|subnet| subnet.starts_with(&prefix) || covers(subnet))
        };
        (0..=u8::MAX).find(is_free).map(|c| format!("{a}.{b}.{c}.0/24"))
    }
}

/// Parses `/proc/net/route` for the subnets that this host reaches without a gateway.
fn parse_on_link_subnets(routes: &str) -> Vec<String> {
    let parse_route = |line: &str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let number = |index: usize| u32::from_str_radix(fields.get(index)?, 16).ok();
        let address = number(1)?;
        let gateway = number(2)?;
        let bits = number(7)?.count_ones();
        (gateway == 0 && bits > 0)
            .then(|| format!("{}/{bits}", Ipv4Addr::from(address.to_ne_bytes())))
    };
    routes.lines().filter_map(parse_route).collect()
}

/// An error from attaching a container to a network.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    #[error(
        "this node's Docker Engine has a network {0} that Coffer did not create: remove that network, or rename the service's network"
    )]
    Foreign(String),
    #[error(
        "no addresses are left for network {0}: this node has 256 networks, or uses cofferd's --network-pool for something else"
    )]
    NoRoom(String),
    #[error("network {name}")]
    Engine { name: String, source: LocalError },
}

impl Engine {
    /// Creates a bridge unless it already exists. The caller must serialize its calls, because
    /// concurrent ones could create two bridges with the same name.
    pub async fn create_bridge(
        &self,
        name: &str,
        node_id: &str,
        pool: NetworkPool,
    ) -> Result<(), BridgeError> {
        let engine_error = |source| BridgeError::Engine { name: name.to_owned(), source };
        let existing = self.networks(json!({})).await.map_err(engine_error)?;
        let matching: Vec<_> = existing.iter().filter(|network| network.name == name).collect();
        if !matching.is_empty() {
            // Never reuse a network created outside Coffer, because that would give tasks
            // unapproved access to its containers.
            let is_ours = matching.iter().all(|network| network.is_ours());
            return if is_ours { Ok(()) } else { Err(BridgeError::Foreign(name.to_owned())) };
        }

        // Avoid the host's own subnets too, or the bridge would take over their routes.
        let routes = std::fs::read_to_string("/proc/net/route").unwrap_or_default();
        let mut used_subnets = parse_on_link_subnets(&routes);
        used_subnets.extend(existing.into_iter().flat_map(EngineNetwork::subnets));
        let subnet =
            pool.free_subnet(&used_subnets).ok_or_else(|| BridgeError::NoRoom(name.to_owned()))?;

        let body = json!({
            "Name": name,
            "Driver": "bridge",
            "CheckDuplicate": true,
            "IPAM": {"Driver": "default", "Config": [{"Subnet": subnet}]},
            "Labels": {NETWORK_LABEL: node_id},
        });
        let result = self.local.call(Method::POST, "/networks/create", Some(body)).await;
        result.map(drop).map_err(engine_error)
    }

    /// Attaches a container to an additional network before it starts.
    pub async fn connect(
        &self,
        container: &str,
        name: &str,
        aliases: Vec<String>,
    ) -> Result<(), BridgeError> {
        let body = json!({"Container": container, "EndpointConfig": {"Aliases": aliases}});
        let path = format!("/networks/{}/connect", percent_encode_for_docker(name));
        let connected = self.local.call(Method::POST, &path, Some(body)).await;
        connected.map(drop).map_err(|source| BridgeError::Engine { name: name.to_owned(), source })
    }

    /// Removes a node's bridges that no task needs. The engine keeps those that still have a
    /// container.
    pub async fn sweep_bridges(
        &self,
        node_id: &str,
        is_needed: impl Fn(&str) -> bool,
    ) -> Result<(), LocalError> {
        let networks =
            self.networks(json!({"label": [format!("{NETWORK_LABEL}={node_id}")]})).await?;
        let unused: Vec<_> =
            networks.into_iter().filter(|network| !is_needed(&network.name)).collect();
        for EngineNetwork { id, .. } in unused {
            match self.local.call(Method::DELETE, &format!("/networks/{id}"), None).await {
                Ok(_) | Err(LocalError::Refused { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn networks(&self, filters: Value) -> Result<Vec<EngineNetwork>, LocalError> {
        let path = format!("/networks?filters={}", percent_encode_for_docker(&filters.to_string()));
        let networks: Option<_> = self.local.call_as(Method::GET, &path, None).await?;
        Ok(networks.unwrap_or_default())
    }
}

/// An entry of the engine's list of networks. Go writes an empty list or map as `null`.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EngineNetwork {
    id: String,
    name: String,
    labels: Option<BTreeMap<String, String>>,
    #[serde(rename = "IPAM")]
    ipam: Ipam,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Ipam {
    config: Option<Vec<IpamConfig>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IpamConfig {
    subnet: Option<String>,
}

impl EngineNetwork {
    fn is_ours(&self) -> bool {
        self.labels.as_ref().is_some_and(|labels| labels.contains_key(NETWORK_LABEL))
    }

    fn subnets(self) -> impl Iterator<Item = String> {
        self.ipam.config.into_iter().flatten().filter_map(|config| config.subnet)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_subnet_avoids_host_routes_and_other_bridges() {
        let pool = NetworkPool::parse("10.213.0.0/16").unwrap();
        let hex = |address: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(address));
        let route = |address, gateway, mask| {
            format!("eth0 {} {} 1 0 0 0 {} 0 0 0\n", hex(address), hex(gateway), hex(mask))
        };
        let routes = [
            "Iface Destination Gateway\n".to_owned(),
            route([0; 4], [0; 4], [0; 4]),
            route([10, 0, 0, 0], [10, 213, 0, 1], [255, 0, 0, 0]),
            route([10, 213, 0, 0], [0; 4], [255, 255, 254, 0]),
        ];
        let mut used_subnets = parse_on_link_subnets(&routes.concat());
        used_subnets.push("10.213.2.128/25".to_owned());
        assert_eq!(pool.free_subnet(&used_subnets).as_deref(), Some("10.213.3.0/24"));
        assert_eq!(pool.free_subnet(&["10.0.0.0/8".to_owned()]), None);
        assert_eq!(NetworkPool::parse("10.213.0.0/24").ok(), None);
    }
}
