//! Swarm-style constraints and preferences, which control where tasks may run and how they are
//! spread.

use std::collections::BTreeSet;
use std::fmt;

use crate::id::NodeId;
use crate::limits::{PLACEMENT_BYTES_MAX, PLACEMENTS_MAX};
use crate::node::{Node, Role};

/// A node attribute that a placement rule can refer to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    Id,
    Hostname,
    Role,
    Os,
    Architecture,
    /// A node label set by an operator.
    Label(Box<str>),
    /// A label that the node's daemon was started with.
    EngineLabel(Box<str>),
}

/// The reason that a constraint, preference or platform is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error(
        "invalid constraint '{0}': expected ATTRIBUTE==VALUE or ATTRIBUTE!=VALUE, for example node.labels.disk==ssd"
    )]
    Constraint(String),
    #[error(
        "invalid placement preference '{0}': only spreading over a label is supported, for example spread=node.labels.rack"
    )]
    Preference(String),
    #[error(
        "unknown attribute '{0}': expected node.id, node.hostname, node.role, node.platform.os, node.platform.arch, node.labels.KEY or engine.labels.KEY"
    )]
    Attribute(String),
    #[error(
        "too many constraints, preferences or platforms: {count}, the limit is {PLACEMENTS_MAX}"
    )]
    TooMany { count: usize },
    #[error("a constraint, preference or platform must not exceed {PLACEMENT_BYTES_MAX} bytes")]
    TooLong,
}

impl Attribute {
    fn parse(text: &str) -> Result<Self, PlacementError> {
        let label = |prefix: &str| {
            // The key is case-sensitive, but the prefix is not.
            let (start, key) = text.split_at_checked(prefix.len())?;
            (start.eq_ignore_ascii_case(prefix) && !key.is_empty()).then(|| key.into())
        };
        if let Some(key) = label("node.labels.") {
            return Ok(Self::Label(key));
        }
        if let Some(key) = label("engine.labels.") {
            return Ok(Self::EngineLabel(key));
        }
        Ok(match text.to_ascii_lowercase().as_str() {
            "node.id" => Self::Id,
            "node.hostname" => Self::Hostname,
            "node.role" => Self::Role,
            "node.platform.os" => Self::Os,
            "node.platform.arch" => Self::Architecture,
            _ => return Err(PlacementError::Attribute(text.to_owned())),
        })
    }

    /// Returns the attribute's value for a node. A missing label is the empty string.
    pub fn value_for<'a>(&self, node: &'a Node) -> &'a str {
        let machine = &node.machine;
        match self {
            Self::Id => node.id.as_str(),
            Self::Hostname => &node.hostname,
            Self::Role => match node.role {
                Role::Worker => "worker",
                Role::Manager => "manager",
            },
            // A manager may not report its OS, but managers only run on Linux.
            Self::Os if machine.os.is_empty() => "linux",
            Self::Os => &machine.os,
            Self::Architecture => &machine.architecture,
            Self::Label(key) => node.labels.as_map().get(&**key).map_or("", String::as_str),
            Self::EngineLabel(key) => {
                machine.labels.as_map().get(&**key).map_or("", String::as_str)
            }
        }
    }
}

impl Attribute {
    /// Returns whether the cluster has confirmed this attribute for a node, as opposed to the node
    /// merely reporting it. The platform is always trusted as reported.
    fn is_confirmed_for(&self, node: &Node) -> bool {
        match self {
            Self::Hostname => node.has_confirmed_hostname(),
            Self::EngineLabel(key) => node.has_confirmed_label(key),
            Self::Id | Self::Role | Self::Os | Self::Architecture | Self::Label(_) => true,
        }
    }
}

impl fmt::Display for Attribute {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => f.write_str("node.id"),
            Self::Hostname => f.write_str("node.hostname"),
            Self::Role => f.write_str("node.role"),
            Self::Os => f.write_str("node.platform.os"),
            Self::Architecture => f.write_str("node.platform.arch"),
            Self::Label(key) => write!(f, "node.labels.{key}"),
            Self::EngineLabel(key) => write!(f, "engine.labels.{key}"),
        }
    }
}

/// A condition that a node must meet to run a service's tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    attribute: Attribute,
    must_match: bool,
    value: Box<str>,
}

impl Constraint {
    /// Parses a constraint such as `node.labels.disk==ssd` or `node.role != manager`.
    pub fn parse(text: &str) -> Result<Self, PlacementError> {
        if text.len() > PLACEMENT_BYTES_MAX {
            return Err(PlacementError::TooLong);
        }
        let equal = text.split_once("==").map(|(key, value)| (key, true, value));
        let not_equal = text.split_once("!=").map(|(key, value)| (key, false, value));
        let parts = [equal, not_equal].into_iter().flatten().min_by_key(|(key, ..)| key.len());
        let parts = parts.map(|(key, must_match, value)| (key.trim(), must_match, value.trim()));
        let parts = parts.filter(|(key, _, value)| !key.is_empty() && !value.is_empty());
        let (key, must_match, value) =
            parts.ok_or_else(|| PlacementError::Constraint(text.to_owned()))?;
        Ok(Self { attribute: Attribute::parse(key)?, must_match, value: value.into() })
    }

    /// Returns whether a node meets the constraint. Values are case-insensitive, as in Swarm.
    pub fn is_met_by(&self, node: &Node) -> bool {
        let actual = self.attribute.value_for(node);
        let is_match = if self.attribute == Attribute::Architecture {
            normalize_architecture(actual) == normalize_architecture(&self.value)
        } else {
            actual.eq_ignore_ascii_case(&self.value)
        };
        is_match == self.must_match
    }
}

/// Normalizes an architecture name, since Docker and the kernel use different ones.
fn normalize_architecture(text: &str) -> String {
    match text.to_ascii_lowercase().as_str() {
        "amd64" => "x86_64".to_owned(),
        "arm64" => "aarch64".to_owned(),
        "armv6l" | "armv7l" => "arm".to_owned(),
        "i386" | "i686" => "386".to_owned(),
        other => other.to_owned(),
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = if self.must_match { "==" } else { "!=" };
        write!(f, "{}{operator}{}", self.attribute, self.value)
    }
}

/// A preference to spread tasks evenly across the values of a label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preference(Attribute);

impl Preference {
    /// Parses a preference such as `spread=node.labels.rack`.
    pub fn parse(text: &str) -> Result<Self, PlacementError> {
        let invalid = || PlacementError::Preference(text.to_owned());
        if text.len() > PLACEMENT_BYTES_MAX {
            return Err(PlacementError::TooLong);
        }
        match Attribute::parse(text.strip_prefix("spread=").ok_or_else(invalid)?)? {
            label @ (Attribute::Label(_) | Attribute::EngineLabel(_)) => Ok(Self(label)),
            Attribute::Id
            | Attribute::Hostname
            | Attribute::Role
            | Attribute::Os
            | Attribute::Architecture => Err(invalid()),
        }
    }

    /// Returns whether the cluster has confirmed the node's group, as opposed to the node merely
    /// reporting it.
    pub fn is_confirmed_for(&self, node: &Node) -> bool {
        self.0.is_confirmed_for(node)
    }

    /// Returns the group that a node belongs to.
    pub fn group<'a>(&self, node: &'a Node) -> &'a str {
        self.0.value_for(node)
    }
}

impl fmt::Display for Preference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "spread={}", self.0)
    }
}

/// A platform that an image supports. An empty field matches anything.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
}

impl Platform {
    fn matches_node(&self, node: &Node) -> bool {
        let os = Attribute::Os.value_for(node);
        let architecture = Attribute::Architecture.value_for(node);
        (self.os.is_empty() || self.os.eq_ignore_ascii_case(os))
            && (self.architecture.is_empty()
                || architecture.is_empty()
                || normalize_architecture(&self.architecture)
                    == normalize_architecture(architecture))
    }

    fn bytes(&self) -> usize {
        self.os.len().saturating_add(self.architecture.len())
    }
}

/// A service's placement rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// If not empty, the only nodes that a volume may be on.
    pub nodes: BTreeSet<NodeId>,
    pub constraints: Vec<Constraint>,
    /// Applied in order: each preference subdivides the groups formed by the previous one.
    pub preferences: Vec<Preference>,
    /// Maximum number of tasks on one node; 0 for no limit.
    pub max_per_node: u64,
    /// If not empty, a node must match one of these. Docker clients fill in the image's platforms.
    pub platforms: Vec<Platform>,
}

impl Placement {
    /// Parses constraints and preferences from their command-line form.
    pub fn parse(constraints: &[String], preferences: &[String]) -> Result<Self, PlacementError> {
        let count = constraints.len().saturating_add(preferences.len());
        if count > PLACEMENTS_MAX {
            return Err(PlacementError::TooMany { count });
        }
        let constraints = constraints.iter().map(|text| Constraint::parse(text));
        let preferences = preferences.iter().map(|text| Preference::parse(text));
        Ok(Self {
            constraints: constraints.collect::<Result<_, _>>()?,
            preferences: preferences.collect::<Result<_, _>>()?,
            ..Self::default()
        })
    }

    /// Restricts the placement to these platforms.
    pub fn with_platforms(self, platforms: Vec<Platform>) -> Result<Self, PlacementError> {
        if platforms.len() > PLACEMENTS_MAX {
            return Err(PlacementError::TooMany { count: platforms.len() });
        }
        if platforms.iter().any(|platform| platform.bytes() > PLACEMENT_BYTES_MAX) {
            return Err(PlacementError::TooLong);
        }
        Ok(Self { platforms, ..self })
    }

    /// Estimates the memory used by the placement's strings.
    pub fn memory_bytes(&self) -> usize {
        let values = self.constraints.iter().map(|constraint| constraint.value.len());
        let attributes = self.constraints.iter().map(|constraint| &constraint.attribute);
        let attributes = attributes.chain(self.preferences.iter().map(|preference| &preference.0));
        let keys = attributes.map(|attribute| match attribute {
            Attribute::Label(key) | Attribute::EngineLabel(key) => key.len(),
            Attribute::Id
            | Attribute::Hostname
            | Attribute::Role
            | Attribute::Os
            | Attribute::Architecture => 0,
        });
        let keys = keys.map(|bytes| bytes.saturating_add(size_of::<Constraint>()));
        let platforms = self.platforms.iter();
        let platforms =
            platforms.map(|platform| platform.bytes().saturating_add(size_of::<Platform>()));
        let nodes = self.nodes.len().saturating_mul(size_of::<NodeId>());
        values.chain(keys).chain(platforms).fold(nodes, usize::saturating_add)
    }

    /// Returns whether a node meets every constraint and has a matching platform.
    pub fn admits(&self, node: &Node) -> bool {
        self.constraints.iter().all(|constraint| constraint.is_met_by(node))
            && (self.nodes.is_empty() || self.nodes.contains(&node.id))
            && self.admits_platform(node)
    }

    pub(crate) fn admits_platform(&self, node: &Node) -> bool {
        self.platforms.is_empty()
            || self.platforms.iter().any(|platform| platform.matches_node(node))
    }

    /// Returns whether every attribute used by the constraints, including negative ones, is
    /// confirmed for a node.
    pub fn is_confirmed_for(&self, node: &Node) -> bool {
        self.constraints.iter().all(|constraint| constraint.attribute.is_confirmed_for(node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::labels::Labels;
    use crate::state::tests::cluster;

    fn node() -> Node {
        let mut node = Node::clone(cluster().nodes().next().unwrap());
        node.labels = Labels::parse([("Disk".to_owned(), "ssd".to_owned())].into()).unwrap();
        node.machine.architecture = "x86_64".into();
        node
    }

    #[test]
    fn constraints_match_as_in_swarm() {
        for (text, expected) in [
            ("node.labels.Disk==ssd", true),
            ("node.labels.Disk == SSD", true),
            ("NODE.LABELS.Disk!=ssd", false),
            ("node.labels.disk==ssd", false),
            ("node.labels.disk!=ssd", true),
            ("node.hostname==host", true),
            ("node.role==manager", true),
            ("node.role!=manager", false),
            ("node.platform.os==linux", true),
            ("node.platform.arch==amd64", true),
            ("node.platform.arch==arm64", false),
            ("engine.labels.zone==a", false),
            ("node.id!=x==y", true),
        ] {
            assert_eq!(Constraint::parse(text).unwrap().is_met_by(&node()), expected, "{text}");
        }
    }

    #[test]
    fn invalid_placement_rules_are_rejected() {
        let constraint = |text: &str| PlacementError::Constraint(text.to_owned());
        let attribute = |text: &str| PlacementError::Attribute(text.to_owned());
        for (text, expected) in [
            ("node.role=manager", constraint("node.role=manager")),
            ("node.role==", constraint("node.role==")),
            ("==x", constraint("==x")),
            ("node.ip==1", attribute("node.ip")),
            ("node.labels.==1", attribute("node.labels.")),
            (&"x".repeat(PLACEMENT_BYTES_MAX + 1), PlacementError::TooLong),
        ] {
            assert_eq!(Constraint::parse(text), Err(expected), "{text}");
        }
        for text in ["node.labels.rack", "spread=node.id", "binpack=node.labels.rack"] {
            assert!(Preference::parse(text).is_err(), "{text}");
        }
        let constraints = vec!["node.role==worker".to_owned(); PLACEMENTS_MAX + 1];
        let count = PLACEMENTS_MAX + 1;
        assert_eq!(Placement::parse(&constraints, &[]), Err(PlacementError::TooMany { count }));
    }

    #[test]
    fn placement_rules_round_trip_through_display() {
        for text in ["node.labels.a.b==c", "engine.labels.x!=y", "node.platform.arch==arm64"] {
            assert_eq!(Constraint::parse(text).unwrap().to_string(), text);
        }
        let text = "spread=node.labels.rack";
        assert_eq!(Preference::parse(text).unwrap().to_string(), text);
    }

    #[test]
    fn os_constraint_uses_the_reported_os() {
        let mut node = node();
        node.machine.os = "windows".into();
        assert!(!Constraint::parse("node.platform.os==linux").unwrap().is_met_by(&node));
    }

    #[test]
    fn placement_rules_at_the_size_limit_are_accepted() {
        let padded =
            |prefix: &str, bytes: usize| format!("{prefix}{}", "x".repeat(bytes - prefix.len()));
        let bytes = PLACEMENT_BYTES_MAX;
        let constraint = padded("node.id==", bytes);
        let preference = padded("spread=node.labels.", bytes);
        assert_eq!(Constraint::parse(&constraint).unwrap().to_string(), constraint);
        assert_eq!(Preference::parse(&preference).unwrap().to_string(), preference);
        let too_long = Preference::parse(&padded("spread=node.labels.", bytes + 1));
        assert_eq!(too_long, Err(PlacementError::TooLong));
        let constraints = vec!["node.role==worker".to_owned(); PLACEMENTS_MAX];
        assert_eq!(Placement::parse(&constraints, &[]).unwrap().constraints.len(), PLACEMENTS_MAX);
    }
}
