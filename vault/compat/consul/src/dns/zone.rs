//! The names in the `consul` zone.

use std::net::{IpAddr, SocketAddr};

/// The source of the zone's addresses. Names and tags are passed in lowercase, and must be matched
/// without regard to case.
pub trait Catalog {
    /// Returns the addresses of a service's healthy instances, optionally only those with a tag.
    fn service(&self, name: &str, tag: Option<&str>) -> Vec<SocketAddr>;

    fn node(&self, name: &str) -> Option<IpAddr>;
}

pub(super) enum Entry {
    Apex,
    /// A name that only has names below it. It must exist, because resolvers take NXDOMAIN to cover
    /// the whole subtree (RFC 8020).
    Branch,
    Host(IpAddr),
    Service(Vec<SocketAddr>),
}

/// Looks up the lowercase labels that precede `.consul`.
pub(super) fn find(labels: &[&str], catalog: &impl Catalog) -> Option<Entry> {
    if labels.is_empty() {
        return Some(Entry::Apex);
    }
    match labels.strip_suffix(&["dc1"]).unwrap_or(labels) {
        [] | ["service" | "node" | "addr"] => Some(Entry::Branch),
        [protocol, "service"] if protocol.starts_with('_') => Some(Entry::Branch),
        [rest @ .., "service"] => {
            let (name, tag) = parse_service(rest)?;
            let instances = catalog.service(name, tag.as_deref());
            (!instances.is_empty()).then_some(Entry::Service(instances))
        }
        [name @ .., "node"] => catalog.node(&name.join(".")).map(Entry::Host),
        [hex, "addr"] => parse_address(hex).map(Entry::Host),
        _ => None,
    }
}

/// Splits `[TAG.]NAME`, `_NAME._tcp` or `_NAME._TAG` into the name and the tag.
fn parse_service<'a>(labels: &[&'a str]) -> Option<(&'a str, Option<String>)> {
    if let [name, tag] = labels
        && let (Some(name), Some(tag)) = (name.strip_prefix('_'), tag.strip_prefix('_'))
    {
        return Some((name, (tag != "tcp").then(|| tag.to_owned())));
    }
    let (name, tag) = labels.split_last()?;
    Some((name, (!tag.is_empty()).then(|| tag.join("."))))
}

/// Returns the name that stands for an address in SRV records.
pub(super) fn address_name(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => format!("{:08x}.addr.dc1.consul", ip.to_bits()),
        IpAddr::V6(ip) => format!("{:032x}.addr.dc1.consul", ip.to_bits()),
    }
}

fn parse_address(hex: &str) -> Option<IpAddr> {
    let bits = u128::from_str_radix(hex, 16).ok().filter(|_| !hex.starts_with('+'))?;
    match hex.len() {
        8 => Some(IpAddr::V4(u32::try_from(bits).ok()?.into())),
        32 => Some(IpAddr::V6(bits.into())),
        _ => None,
    }
}
