//! Named networks. Each one is a Docker bridge network that exists separately on every node.
//! Containers on the same node reach each other by service name, but the networks do not span
//! nodes.

use crate::limits::NETWORK_NAME_BYTES_MAX;

/// The label that marks Coffer's networks. On an engine's bridge network, its value is the node
/// that created the bridge. On a config, its value is the network that the config represents.
pub const NETWORK_LABEL: &str = "coffer.network";

/// The hint for services that need to reach each other across nodes.
pub const ACROSS_NODES: &str = "place them on one node with a constraint, or keep a Docker Swarm for its networks and let it read secrets from Coffer: see docs/how-to/docker-swarm.md";

/// The networks that are built into every engine.
const PREDEFINED: [&str; 4] = ["bridge", "default", "host", "none"];

/// The number of hexadecimal digits in a network ID. The engine would look up a name of this form
/// as an ID first.
const ID_DIGITS: usize = 64;

/// A service's attachment to a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub network: String,
    /// Extra names for the tasks on this network, in addition to the service name.
    pub aliases: Vec<String>,
}

/// The reason that a network attachment is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error(
        "invalid network name or alias: use up to {NETWORK_NAME_BYTES_MAX} letters, digits, '.', '_' and '-', starting with a letter or digit"
    )]
    Name,
    #[error("services cannot join an engine network by ID: use a network name")]
    Id,
    #[error("{0} is a pre-defined network")]
    Predefined(String),
    #[error("network {0} is specified twice")]
    Twice(String),
    #[error("the 'host' and 'none' networks cannot be combined with other networks")]
    ExclusiveMode,
}

fn is_name(text: &str) -> bool {
    text.len() <= NETWORK_NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

impl Attachment {
    /// Accepts names that are valid for both the engine and its DNS server.
    pub fn parse(network: String, aliases: Vec<String>) -> Result<Self, NetworkError> {
        if !is_name(&network) || !aliases.iter().all(|alias| is_name(alias)) {
            return Err(NetworkError::Name);
        }
        if network.len() == ID_DIGITS && network.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(NetworkError::Id);
        }
        if PREDEFINED.contains(&network.as_str()) {
            return Err(NetworkError::Predefined(network));
        }
        Ok(Self { network, aliases })
    }

    /// Returns all DNS names for a task of this service. As in Swarm, each name also has a form
    /// with the `tasks.` prefix.
    pub fn names(&self, service: &str) -> Vec<String> {
        let names = [service].into_iter().chain(self.aliases.iter().map(String::as_str));
        names.flat_map(|name| [name.to_owned(), format!("tasks.{name}")]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_with_special_meaning_to_engines_are_rejected() {
        for (network, alias, expected) in [
            ("shop_default", "db.internal", Ok(())),
            ("container:db", "db", Err(NetworkError::Name)),
            ("../containers", "db", Err(NetworkError::Name)),
            ("", "db", Err(NetworkError::Name)),
            (&"a".repeat(64), "db", Err(NetworkError::Id)),
            ("shop", "", Err(NetworkError::Name)),
            ("host", "db", Err(NetworkError::Predefined("host".to_owned()))),
        ] {
            let parsed = Attachment::parse(network.to_owned(), vec![alias.to_owned()]);
            assert_eq!(parsed.map(drop), expected, "{network} {alias}");
        }
    }
}
