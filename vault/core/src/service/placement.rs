//! Where tasks may run, and over what they are spread: Swarm's constraints and preferences.

use std::fmt;

use crate::limits::{PLACEMENT_BYTES_MAX, PLACEMENTS_MAX};
use crate::node::{Node, Role};

/// Something that is known of a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Attribute {
    Id,
    Hostname,
    Role,
    Os,
    Architecture,
    /// A label that the operators gave it.
    Label(Box<str>),
    /// A label that its daemon was started with.
    EngineLabel(Box<str>),
}

/// Text that says nothing about nodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PlacementError {
    #[error(
        "invalid constraint '{0}': write ATTRIBUTE==VALUE or ATTRIBUTE!=VALUE, as in node.labels.disk==ssd"
    )]
    Constraint(String),
    #[error(
        "invalid placement preference '{0}': only spread over labels is known, as in spread=node.labels.rack"
    )]
    Preference(String),
    #[error(
        "unknown attribute '{0}': node.id, node.hostname, node.role, node.platform.os, node.platform.arch, node.labels.KEY and engine.labels.KEY are known"
    )]
    Attribute(String),
    #[error(
        "{count} constraints and preferences, or platforms, at most {PLACEMENTS_MAX} are taken"
    )]
    TooMany { count: usize },
    #[error("a constraint, preference or platform has at most {PLACEMENT_BYTES_MAX} bytes")]
    TooLong,
}

impl Attribute {
    fn parse(text: &str) -> Result<Self, PlacementError> {
        let label = |prefix: &str| {
            // Keys keep their case; what stands before them does not matter.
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

    /// What a node says there; a label that it does not have is empty.
    pub fn of<'a>(&self, node: &'a Node) -> &'a str {
        let machine = &node.machine;
        match self {
            Self::Id => node.id.as_str(),
            Self::Hostname => &node.hostname,
            Self::Role => match node.role {
                Role::Worker => "worker",
                Role::Manager => "manager",
            },
            // A manager says nothing of its machine, and runs on nothing else.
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
    /// Whether the cluster knows it of a node, and not by the node's own word alone. Platforms count as nodes say them.
    fn is_confirmed_of(&self, node: &Node) -> bool {
        match self {
            Self::Hostname => node.has_confirmed_hostname(),
            Self::EngineLabel(key) => node.has_confirmed_label(key),
            Self::Id | Self::Role | Self::Os | Self::Architecture | Self::Label(_) => true,
        }
    }
}

impl fmt::Display for Attribute {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id => out.write_str("node.id"),
            Self::Hostname => out.write_str("node.hostname"),
            Self::Role => out.write_str("node.role"),
            Self::Os => out.write_str("node.platform.os"),
            Self::Architecture => out.write_str("node.platform.arch"),
            Self::Label(key) => write!(out, "node.labels.{key}"),
            Self::EngineLabel(key) => write!(out, "engine.labels.{key}"),
        }
    }
}

/// What a node must be, or must not be, to run a service's tasks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    attribute: Attribute,
    is_wanted: bool,
    value: Box<str>,
}

impl Constraint {
    /// Takes `node.labels.disk==ssd` or `node.role != manager`.
    pub fn parse(text: &str) -> Result<Self, PlacementError> {
        if text.len() > PLACEMENT_BYTES_MAX {
            return Err(PlacementError::TooLong);
        }
        let equal = text.split_once("==").map(|(key, value)| (key, true, value));
        let other = text.split_once("!=").map(|(key, value)| (key, false, value));
        let parts = [equal, other].into_iter().flatten().min_by_key(|(key, ..)| key.len());
        let parts = parts.map(|(key, is_wanted, value)| (key.trim(), is_wanted, value.trim()));
        let parts = parts.filter(|(key, _, value)| !key.is_empty() && !value.is_empty());
        let (key, is_wanted, value) =
            parts.ok_or_else(|| PlacementError::Constraint(text.to_owned()))?;
        Ok(Self { attribute: Attribute::parse(key)?, is_wanted, value: value.into() })
    }

    /// Compared without case, as in Swarm.
    pub fn is_met_by(&self, node: &Node) -> bool {
        let found = self.attribute.of(node);
        let is_it = if self.attribute == Attribute::Architecture {
            machine_name(found) == machine_name(&self.value)
        } else {
            found.eq_ignore_ascii_case(&self.value)
        };
        is_it == self.is_wanted
    }
}

/// Docker and the kernel call the same machines by different names.
fn machine_name(text: &str) -> String {
    match text.to_ascii_lowercase().as_str() {
        "amd64" => "x86_64".to_owned(),
        "arm64" => "aarch64".to_owned(),
        "armv6l" | "armv7l" => "arm".to_owned(),
        "i386" | "i686" => "386".to_owned(),
        other => other.to_owned(),
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operator = if self.is_wanted { "==" } else { "!=" };
        write!(out, "{}{operator}{}", self.attribute, self.value)
    }
}

/// A label over whose values tasks are spread evenly.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Preference(Attribute);

impl Preference {
    /// Takes `spread=node.labels.rack`.
    pub fn parse(text: &str) -> Result<Self, PlacementError> {
        let refused = || PlacementError::Preference(text.to_owned());
        if text.len() > PLACEMENT_BYTES_MAX {
            return Err(PlacementError::TooLong);
        }
        match Attribute::parse(text.strip_prefix("spread=").ok_or_else(refused)?)? {
            label @ (Attribute::Label(_) | Attribute::EngineLabel(_)) => Ok(Self(label)),
            Attribute::Id
            | Attribute::Hostname
            | Attribute::Role
            | Attribute::Os
            | Attribute::Architecture => Err(refused()),
        }
    }

    /// Whether the cluster knows the group that a node is in, and not by the node's own word alone.
    pub fn is_confirmed_of(&self, node: &Node) -> bool {
        self.0.is_confirmed_of(node)
    }

    /// The group that a node is in.
    pub fn group<'a>(&self, node: &'a Node) -> &'a str {
        self.0.of(node)
    }
}

impl fmt::Display for Preference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "spread={}", self.0)
    }
}

/// A kind of machine that an image is made for. A part that is empty fits all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Platform {
    pub os: String,
    pub architecture: String,
}

impl Platform {
    fn is_of(&self, node: &Node) -> bool {
        let (os, architecture) = (Attribute::Os.of(node), Attribute::Architecture.of(node));
        (self.os.is_empty() || self.os.eq_ignore_ascii_case(os))
            && (self.architecture.is_empty()
                || architecture.is_empty()
                || machine_name(&self.architecture) == machine_name(architecture))
    }

    fn bytes(&self) -> usize {
        self.os.len().saturating_add(self.architecture.len())
    }
}

/// All that is said of where tasks run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    pub constraints: Vec<Constraint>,
    /// The first one first; within its groups the next.
    pub preferences: Vec<Preference>,
    /// Maximum number of tasks on one node; 0 for no limit.
    pub max_per_node: u64,
    /// A node must be of one of them, if there are any. Docker's clients name those of the image.
    pub platforms: Vec<Platform>,
}

impl Placement {
    /// Takes what was typed.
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

    /// The same, for these platforms alone.
    pub fn on(self, platforms: Vec<Platform>) -> Result<Self, PlacementError> {
        if platforms.len() > PLACEMENTS_MAX {
            return Err(PlacementError::TooMany { count: platforms.len() });
        }
        if platforms.iter().any(|platform| platform.bytes() > PLACEMENT_BYTES_MAX) {
            return Err(PlacementError::TooLong);
        }
        Ok(Self { platforms, ..self })
    }

    /// About how much memory its texts take.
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
        let platforms = platforms.map(|one| one.bytes().saturating_add(size_of::<Platform>()));
        values.chain(keys).chain(platforms).fold(0, usize::saturating_add)
    }

    /// Whether a node meets every constraint, and is of a platform that fits.
    pub fn admits(&self, node: &Node) -> bool {
        self.constraints.iter().all(|constraint| constraint.is_met_by(node))
            && self.admits_platform(node)
    }

    pub(crate) fn admits_platform(&self, node: &Node) -> bool {
        self.platforms.is_empty() || self.platforms.iter().any(|platform| platform.is_of(node))
    }

    /// Whether what the constraints ask about was confirmed of a node: also what it must not be.
    pub fn is_confirmed_of(&self, node: &Node) -> bool {
        self.constraints.iter().all(|constraint| constraint.attribute.is_confirmed_of(node))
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
    fn constraints_are_met_as_in_swarm() {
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
    fn what_says_nothing_about_nodes_is_refused() {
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
        let many = vec!["node.role==worker".to_owned(); PLACEMENTS_MAX + 1];
        let count = PLACEMENTS_MAX + 1;
        assert_eq!(Placement::parse(&many, &[]), Err(PlacementError::TooMany { count }));
    }

    #[test]
    fn what_was_typed_is_shown_as_it_reads() {
        for text in ["node.labels.a.b==c", "engine.labels.x!=y", "node.platform.arch==arm64"] {
            assert_eq!(Constraint::parse(text).unwrap().to_string(), text);
        }
        let text = "spread=node.labels.rack";
        assert_eq!(Preference::parse(text).unwrap().to_string(), text);
    }

    #[test]
    fn a_worker_says_itself_which_system_it_has() {
        let mut node = node();
        node.machine.os = "windows".into();
        assert!(!Constraint::parse("node.platform.os==linux").unwrap().is_met_by(&node));
    }

    #[test]
    fn what_is_said_of_places_may_be_as_long_as_its_bounds() {
        let of = |start: &str, bytes: usize| format!("{start}{}", "x".repeat(bytes - start.len()));
        let bytes = PLACEMENT_BYTES_MAX;
        let (constraint, preference) = (of("node.id==", bytes), of("spread=node.labels.", bytes));
        assert_eq!(Constraint::parse(&constraint).unwrap().to_string(), constraint);
        assert_eq!(Preference::parse(&preference).unwrap().to_string(), preference);
        let longer = Preference::parse(&of("spread=node.labels.", bytes + 1));
        assert_eq!(longer, Err(PlacementError::TooLong));
        let many = vec!["node.role==worker".to_owned(); PLACEMENTS_MAX];
        assert_eq!(Placement::parse(&many, &[]).unwrap().constraints.len(), PLACEMENTS_MAX);
    }
}
