//! The service catalog: where each service's instances listen, and whether they are healthy.

pub mod check_timers;
pub mod instance_spec;
pub mod labels;
pub mod listing;
pub mod registration;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::id::NodeId;
use crate::labels::Labels;
use crate::node::{Node, NodeStatus, Role};

/// The status of a check or an instance, ordered from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    Passing,
    Warning,
    Critical,
}

impl Health {
    /// Returns Consul's word for the status.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Passing => "passing",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// Parses Consul's word for a status.
    pub fn parse(text: &str) -> Option<Self> {
        [Self::Passing, Self::Warning, Self::Critical]
            .into_iter()
            .find(|status| status.as_str() == text)
    }

    pub(crate) fn passing_if(is_healthy: bool) -> Self {
        if is_healthy { Self::Passing } else { Self::Critical }
    }
}

/// The latest result of one of an instance's checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub id: String,
    pub name: String,
    pub kind: CheckKind,
    pub status: Health,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckKind {
    /// The state of a task, rather than a check that was registered.
    Task,
    Ttl,
    Http,
    Tcp,
}

impl CheckKind {
    /// Returns Consul's name for this kind of check.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Task => "task",
            Self::Ttl => "ttl",
            Self::Http => "http",
            Self::Tcp => "tcp",
        }
    }
}

/// The machine that an instance belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogNode {
    /// `None` for the host of a registered instance, which is known only by its address.
    pub id: Option<NodeId>,
    pub name: String,
    pub address: IpAddr,
    pub status: Health,
}

impl CatalogNode {
    /// Describes a cluster node, unless its address is still unknown.
    pub fn of(node: &Node) -> Option<Self> {
        let advertised = node.addr.parse().ok().map(|addr: SocketAddr| addr.ip());
        // Right after a role change, only the address from the previous role is known.
        let address = match node.role {
            Role::Manager => advertised.or(node.machine.address),
            Role::Worker => node.machine.address.or(advertised),
        }?;
        let status = Health::passing_if(node.status == NodeStatus::Ready);
        Some(Self { id: Some(node.id), name: node.name().to_owned(), address, status })
    }

    /// Describes the host from which a program registered.
    pub fn at(address: IpAddr) -> Self {
        Self { id: None, name: address.to_string(), address, status: Health::Passing }
    }
}

/// Validates a worker's address, so that the worker cannot point a proxy at the proxy's own host or
/// at a cloud's metadata service. Loopback is accepted if the manager is on loopback too.
pub fn worker_address(reported: IpAddr, manager: Option<IpAddr>) -> Option<IpAddr> {
    let address = reported.to_canonical();
    let is_shared_host =
        address.is_loopback() && manager.is_some_and(|manager| manager.is_loopback());
    (is_shared_host || !instance_spec::is_reserved(address)).then_some(address)
}

/// A task or a registered program that provides a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    pub id: String,
    pub service: String,
    pub node: CatalogNode,
    pub address: IpAddr,
    pub port: u16,
    pub tags: Arc<[String]>,
    pub meta: Labels,
    pub checks: Vec<Check>,
}

impl Instance {
    /// Returns the worst status among the checks. An instance without checks is passing.
    pub fn health(&self) -> Health {
        self.checks.iter().map(|check| check.status).max().unwrap_or(Health::Passing)
    }

    /// Returns whether the instance has a tag. Case is ignored, as in Consul.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.tags.iter().any(|candidate| candidate.eq_ignore_ascii_case(tag))
    }
}
