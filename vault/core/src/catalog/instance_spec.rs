//! The description of a registered instance and its checks, and the rules for where probes may go.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use super::listing::json_bytes;
use super::{CheckKind, Health};
use crate::labels::Labels;
use crate::name::ServiceName;

const ID_BYTES_MAX: usize = 256;
const CHECK_NAME_BYTES_MAX: usize = 256;
const CHECKS_MAX: usize = 8;
const INSTANCE_BYTES_MAX: usize = 8 << 10;
/// The memory overhead of one string.
const STRING_BYTES: usize = 32;
/// The IDs that clients treat as checks of the whole node, which other teams may share.
const NODE_CHECK_IDS: [&str; 2] = ["serfHealth", "_node_maintenance"];
const HTTP_PORT: u16 = 80;
/// The IPv6 counterpart of the link-local address on which EC2 serves credentials.
const METADATA_V6: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);

/// The reason that an instance or a probe was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InstanceError {
    #[error("invalid {0}: expected {1}")]
    Field(&'static str, &'static str),
    #[error("an ID must be 1 to {ID_BYTES_MAX} bytes of printable ASCII")]
    Id,
    #[error("an instance can have at most {CHECKS_MAX} checks")]
    TooManyChecks,
    #[error("an instance can take at most {INSTANCE_BYTES_MAX} bytes: shorten its Tags or Meta")]
    TooLarge,
    #[error("a check may only probe the caller's own address, {0}: use that, or a TTL check")]
    ForeignAddress(IpAddr),
    #[error(
        "a check probes only the caller's own address, and never a loopback, link-local or reserved one: use a TTL check"
    )]
    ReservedAddress,
    #[error(
        "a check cannot probe an address that a load balancer has reported: use a TTL check, or register with a manager directly"
    )]
    ForwardedAddress,
    #[error("a check may not probe port {0}, because Coffer uses it: use a TTL check")]
    ReservedPort(u16),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceSpec {
    pub id: String,
    pub service: ServiceName,
    pub address: Option<IpAddr>,
    pub port: u16,
    pub tags: Arc<[String]>,
    pub meta: Labels,
    pub checks: Vec<CheckSpec>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSpec {
    pub id: String,
    pub name: String,
    /// The target to probe, or `None` for a TTL check.
    pub probe: Option<Probe>,
    /// The TTL, or the interval between probes.
    pub period_ms: u64,
    /// The timeout of a probe, or 0 for the default.
    pub timeout_ms: u64,
    /// How long the check may be critical before its instance is removed, or 0 for no limit.
    pub deregister_after_ms: u64,
    pub status: Health,
}

/// The target of a TCP or HTTP check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub addr: SocketAddr,
    /// The path and query, for an HTTP check.
    pub path: Option<String>,
}

impl InstanceSpec {
    /// Returns the spec if it is within the limits.
    pub fn bounded(self) -> Result<Self, InstanceError> {
        if self.checks.len() > CHECKS_MAX {
            return Err(InstanceError::TooManyChecks);
        }

        if !is_valid_id(&self.id) || !self.checks.iter().all(|check| is_valid_id(&check.id)) {
            return Err(InstanceError::Id);
        }

        if self.checks.iter().any(|check| check.period_ms == 0) {
            return Err(InstanceError::Field("check", "a TTL, or HTTP or TCP with an Interval"));
        }
        if self.checks.iter().any(|check| NODE_CHECK_IDS.contains(&check.id.as_str())) {
            return Err(InstanceError::Field("CheckID", "an ID that Consul does not reserve"));
        }
        if self.checks.iter().any(|check| json_bytes(&check.name) > CHECK_NAME_BYTES_MAX) {
            return Err(InstanceError::Field("check Name", "at most 256 bytes"));
        }

        // Measure each string as JSON, because that is how the catalog lists it.
        let labels = self.checks.iter().flat_map(|check| [&check.id, &check.name]);
        let paths = self.probes().filter_map(|probe| probe.path.as_ref());
        let meta = self.meta.as_map().iter().flat_map(|(key, value)| [key, value]);
        let texts = labels.chain([&self.id]).chain(paths).chain(meta).chain(self.tags.iter());
        let bytes: usize = texts.map(|text| json_bytes(text).saturating_add(STRING_BYTES)).sum();
        if bytes > INSTANCE_BYTES_MAX { Err(InstanceError::TooLarge) } else { Ok(self) }
    }

    pub fn probes(&self) -> impl Iterator<Item = &Probe> {
        self.checks.iter().filter_map(|check| check.probe.as_ref())
    }

    pub fn check(&self, id: &str) -> Option<&CheckSpec> {
        self.checks.iter().find(|check| check.id == id)
    }

    /// Keeps the status of existing checks, so that registering again causes no outage.
    #[must_use]
    pub fn with_statuses_of(mut self, old: &Self) -> Self {
        for check in &mut self.checks {
            check.status = old.check(&check.id).map_or(check.status, |old| old.status);
        }
        self
    }
}

impl CheckSpec {
    pub fn kind(&self) -> CheckKind {
        match self.probe {
            None => CheckKind::Ttl,
            Some(Probe { path: None, .. }) => CheckKind::Tcp,
            Some(Probe { path: Some(_), .. }) => CheckKind::Http,
        }
    }
}

impl Probe {
    /// Parses `IP:PORT`. Host names are refused, because they could later resolve to anything.
    pub fn parse_tcp(text: &str) -> Result<Self, InstanceError> {
        let invalid = InstanceError::Field("TCP", "IP:PORT; host names are not supported");
        Ok(Self { addr: parse_addr(text).ok_or(invalid)?, path: None })
    }

    /// Parses `http://IP[:PORT][/PATH]`.
    pub fn parse_http(text: &str) -> Result<Self, InstanceError> {
        let is_valid = |byte: u8| byte.is_ascii_graphic() && !b"#<>\"`".contains(&byte);
        let rest = text.strip_prefix("http://").filter(|rest| rest.bytes().all(is_valid));
        let probe = rest.and_then(|rest| {
            let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
            let addr = parse_addr(host).or_else(|| parse_addr(&format!("{host}:{HTTP_PORT}")))?;
            Some(Self { addr, path: Some(format!("/{path}")) })
        });
        let expected = "http://IP[:PORT][/PATH]; host names and HTTPS are not supported";
        probe.ok_or(InstanceError::Field("HTTP", expected))
    }

    /// Rejects a probe with which the caller at `agent` could explore the managers' network.
    pub fn require_allowed(
        &self,
        agent: IpAddr,
        reserved_ports: &BTreeSet<u16>,
    ) -> Result<(), InstanceError> {
        let ip = self.addr.ip();
        let port = self.addr.port();
        if is_reserved(ip) || is_reserved(agent) {
            return Err(InstanceError::ReservedAddress);
        }
        if ip != agent {
            return Err(InstanceError::ForeignAddress(agent));
        }
        if reserved_ports.contains(&port) { Err(InstanceError::ReservedPort(port)) } else { Ok(()) }
    }
}

fn is_valid_id(id: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&id.len()) && id.bytes().all(|byte| matches!(byte, b' '..=b'~'))
}

/// Returns whether an address is special, or means something different on each host.
pub(super) fn is_reserved(ip: IpAddr) -> bool {
    let is_special = match ip {
        IpAddr::V4(ip) => ip.is_link_local() || matches!(ip.octets(), [0 | 255, ..]),
        // `to_ipv4` covers the unspecified address, and mapped and compatible forms.
        IpAddr::V6(ip) => ip.is_unicast_link_local() || ip.to_ipv4().is_some() || ip == METADATA_V6,
    };
    is_special || ip.is_loopback() || ip.is_multicast()
}

impl fmt::Display for Probe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => write!(f, "http://{}{path}", self.addr),
            None => self.addr.fmt(f),
        }
    }
}

/// Parses an address without an IPv6 zone, which would select one of the leader's interfaces.
fn parse_addr(text: &str) -> Option<SocketAddr> {
    text.parse().ok().filter(|addr: &SocketAddr| addr.port() != 0 && !text.contains('%'))
}
