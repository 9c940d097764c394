//! A request for a certificate, in the form that every API translates to.

use std::fmt;
use std::net::IpAddr;

use coffer_pki::workload::{Name, Serial, Usage};

use crate::id::{NodeId, ObjectId, ServiceId, TaskId};

pub(super) const SERVICE: &str = "{{.Service.Name}}";
const SLOT: &str = "{{.Task.Slot}}";
const HOSTNAME: &str = "{{.Node.Hostname}}";

/// The recipient of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requester {
    /// All tasks of a service. `grant` is a digest of what its spec asks for.
    Service {
        service: ServiceId,
        grant: ObjectId,
    },
    Task {
        service: ServiceId,
        grant: ObjectId,
        task: TaskId,
        node: NodeId,
    },
    /// The caller of `coffer cert sign`, who is named by the request's owner.
    User,
    Acme {
        key: ObjectId,
        account: ObjectId,
    },
}

/// The facts that a profile's patterns may depend on. The manager establishes them, so a requester
/// cannot choose them freely.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Variables {
    /// The service's name, in lowercase.
    pub service: Option<String>,
    pub slot: Option<u64>,
    /// The node's hostname, if it is confirmed.
    pub hostname: Option<String>,
    pub address: Option<IpAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateRequest {
    pub profile: String,
    pub requester: Requester,
    /// The quota that the certificate counts against, as the text of an [`Owner`]. It is empty for
    /// root, and for root's services that belong to no team.
    pub owner: String,
    pub variables: Variables,
    /// The complete list of names.
    pub names: Vec<Name>,
    pub usage: Option<Usage>,
    pub ttl_secs: Option<u64>,
    /// The certificate that this one renews.
    pub replaces: Option<Serial>,
}

/// Whose quota a certificate or an ACME key counts against. Records store it as text, which cannot
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    User(&'a str),
    Team(&'a str),
}

impl<'a> Owner<'a> {
    /// Parses the stored text. Root has no quota of its own, so its empty text gives `None`.
    pub fn parse(text: &'a str) -> Option<Self> {
        match text.split_once(' ')? {
            ("user", name) => Some(Self::User(name)),
            ("team", pattern) => Some(Self::Team(pattern)),
            _ => None,
        }
    }
}

impl fmt::Display for Owner<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::User(name) => write!(f, "user {name}"),
            Self::Team(pattern) => write!(f, "team {pattern}"),
        }
    }
}

impl Requester {
    pub fn service(&self) -> Option<ServiceId> {
        match self {
            Self::Service { service, .. } | Self::Task { service, .. } => Some(*service),
            Self::User | Self::Acme { .. } => None,
        }
    }
}

impl Variables {
    /// Returns placeholder values, for checking a template before there is a task.
    pub(crate) fn example(service: &str) -> Self {
        Self {
            service: Some(service.to_ascii_lowercase()),
            slot: Some(1),
            hostname: Some("hostname".to_owned()),
            address: None,
        }
    }

    /// Fills in a template. Returns `None` if a value is unknown, or is not a plain name and so
    /// could turn a pattern into a wider one.
    pub fn render(&self, template: &str) -> Option<String> {
        let is_label = |label: &str| {
            let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
            !label.is_empty() && label.bytes().all(is_plain)
        };
        let slot = self.slot.map(|slot| slot.to_string());
        let mut text = template.to_owned();
        for (variable, value) in
            [(SERVICE, &self.service), (SLOT, &slot), (HOSTNAME, &self.hostname)]
        {
            if text.contains(variable) {
                let value = value.as_ref().filter(|value| value.split('.').all(is_label))?;
                text = text.replace(variable, value);
            }
        }
        Some(text)
    }
}

impl CertificateRequest {
    /// Returns the name that permissions on the certificate are checked against.
    pub fn scope(&self) -> &str {
        self.variables.service.as_deref().unwrap_or(&self.profile)
    }

    /// Describes the requester, as in `task web.2`.
    pub fn requester_name(&self) -> String {
        let service = self.scope();
        match (&self.requester, self.variables.slot) {
            (Requester::Service { .. }, _) => format!("service {service}"),
            (Requester::Task { .. }, Some(slot @ 1..)) => format!("task {service}.{slot}"),
            (Requester::Task { node, .. }, _) => format!("task {service}.{node}"),
            (Requester::User, _) if self.owner.is_empty() => Owner::User("root").to_string(),
            (Requester::User, _) => self.owner.clone(),
            (Requester::Acme { key, .. }, _) => format!("acme {key}"),
        }
    }

    /// Returns the service or ACME key, which has a quota of its own within its owner's.
    pub(crate) fn account(&self) -> Option<String> {
        match self.requester {
            Requester::Service { .. } | Requester::Task { .. } => {
                Some(format!("service {}", self.scope()))
            }
            Requester::Acme { .. } => Some(self.requester_name()),
            Requester::User => None,
        }
    }

    pub(crate) fn names_text(&self) -> String {
        self.names.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
    }
}
