//! Networks with a name: on each node a bridge of its engine, where containers find each other by the names of their services.
//! None of them leads to another node.

use crate::limits::NETWORK_NAME_BYTES_MAX;

/// On the engine's bridge: the node that made it. On a config: the network that it stands for.
pub const NETWORK_LABEL: &str = "coffer.network";

/// What to do about services that must reach each other across nodes.
pub const ACROSS_NODES: &str = "place them on one node with a constraint, or keep a Docker Swarm for its networks and let it read secrets from Coffer: see docs/how-to/docker-swarm.md";

/// Those that every engine has.
const PREDEFINED: [&str; 4] = ["bridge", "default", "host", "none"];

/// An engine takes a name of so many hexadecimal digits for an ID first.
const ID_DIGITS: usize = 64;

/// A service's place in a network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attachment {
    pub network: String,
    /// Names of its tasks there, beside the name of the service.
    pub aliases: Vec<String>,
}

/// Why a container cannot be in a network.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error(
        "invalid name of a network or alias: use up to {NETWORK_NAME_BYTES_MAX} letters, digits, '.', '_' and '-', beginning with a letter or digit"
    )]
    Name,
    #[error("this is the ID of an engine's network, which services cannot join: give a name")]
    Id,
    #[error("{0} is a pre-defined network")]
    Predefined(String),
    #[error("network {0} is named twice")]
    Twice(String),
    #[error("a container with the network of its node, or with none, joins no other network")]
    Beside,
}

fn is_name(text: &str) -> bool {
    text.len() <= NETWORK_NAME_BYTES_MAX
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
}

impl Attachment {
    /// Takes names that an engine and its name server take.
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

    /// All names that a task of this service answers to. As in Swarm, each also with `tasks.` before it.
    pub fn names(&self, service: &str) -> Vec<String> {
        let names = [service].into_iter().chain(self.aliases.iter().map(String::as_str));
        names.flat_map(|name| [name.to_owned(), format!("tasks.{name}")]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_would_mean_something_else_to_an_engine_are_refused() {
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
