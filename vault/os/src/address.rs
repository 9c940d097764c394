//! Determines the address at which other nodes reach this one, from the configuration or by
//! detection.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::{SockaddrIn6, SockaddrStorage};

/// Swarm's default port.
pub const PORT: u16 = 2377;
/// The default listen address, as in Swarm.
pub const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT);

/// An error for an unusable address. Messages match Swarm's where Swarm has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error(
        "advertise address must be an IP address or a network interface of this machine, with an optional port, not \"{0}\""
    )]
    NotAnAddress(String),
    #[error("interface {name} has the addresses {}: specify the one that other nodes can reach", join_addresses(.addresses))]
    Several { name: String, addresses: Vec<IpAddr> },
    #[error("advertise address must be reachable by other nodes, not \"{0}\"")]
    Unspecified(String),
    #[error(
        "cofferd listens on {listen}, not on {requested}: omit the listen address, or start cofferd with --listen-addr {suggested}"
    )]
    ListenMismatch { requested: String, suggested: String, listen: SocketAddr },
    #[error(
        "listen address must be an IP address or network interface (with optional port number), not \"{0}\""
    )]
    NotAListenAddress(String),
    #[error("could not find the system's IP address - specify one with --advertise-addr")]
    NotFound,
}

fn join_addresses(addresses: &[IpAddr]) -> String {
    addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" and ")
}

/// Returns the address to advertise. In order of preference, this is the requested address, the
/// configured one, the listen address, the default route's source address, or the machine's only
/// address.
pub fn advertised(
    requested: &str,
    configured: Option<SocketAddr>,
    listen: SocketAddr,
) -> Result<SocketAddr, AddressError> {
    let port = if listen.port() == 0 { PORT } else { listen.port() };
    if !requested.is_empty() {
        return parse(requested, port)
            .or_else(|error| resolve_interface(requested, port)?.ok_or(error));
    }
    if let Some(configured) = configured {
        return Ok(configured);
    }
    if !listen.ip().is_unspecified() {
        return Ok(SocketAddr::new(listen.ip(), port));
    }
    let detected = default_route_ip()
        .or_else(|| only_ip(getifaddrs().into_iter().flatten().filter_map(named_ip)));
    detected.map(|ip| SocketAddr::new(ip, port)).ok_or(AddressError::NotFound)
}

/// Returns the listen address requested at init or join, if it differs from the daemon's. A
/// different address is only allowed if the daemon uses the default one.
pub fn listen_override(
    requested: &str,
    configured: SocketAddr,
) -> Result<Option<SocketAddr>, AddressError> {
    match require_listener(requested, configured) {
        Err(_) if configured == DEFAULT_LISTEN => match socket_address(requested, PORT) {
            Some(address) => Ok(address),
            None => resolve_interface(requested, PORT)?
                .ok_or_else(|| AddressError::NotAListenAddress(requested.to_owned())),
        }
        .map(Some),
        result => result.map(|()| None),
    }
}

/// Rejects a listen address that differs from the daemon's. It may be an IP address or an interface
/// name, with an optional port.
pub fn require_listener(requested: &str, listen: SocketAddr) -> Result<(), AddressError> {
    // Docker clients send `0.0.0.0:2377` when the user has not specified an address.
    if ["", "0.0.0.0:2377"].contains(&requested) {
        return Ok(());
    }
    let port = if listen.port() == 0 { PORT } else { listen.port() };
    let candidates = socket_address(requested, port)
        .map_or_else(|| interface_addresses(requested, port), |address| vec![address]);
    let is_same = |address: &SocketAddr| {
        let is_wildcard = address.ip().is_unspecified() && listen.ip().is_unspecified();
        address.port() == port && (is_wildcard || address.ip() == listen.ip())
    };
    if candidates.iter().any(is_same) {
        return Ok(());
    }
    let suggested = candidates.first().map_or_else(|| "IP:PORT".to_owned(), ToString::to_string);
    Err(AddressError::ListenMismatch { requested: requested.to_owned(), suggested, listen })
}

pub(crate) fn socket_address(text: &str, port: u16) -> Option<SocketAddr> {
    let address = text.parse().or_else(|_| format!("{text}:{port}").parse()).ok();
    address.or_else(|| text.parse().ok().map(|ip| SocketAddr::new(ip, port)))
}

/// Parses `IP` or `IP:PORT`.
pub fn parse(text: &str, port: u16) -> Result<SocketAddr, AddressError> {
    match socket_address(text, port) {
        Some(address) if address.ip().is_unspecified() => {
            Err(AddressError::Unspecified(text.to_owned()))
        }
        Some(address) => Ok(address),
        None => Err(AddressError::NotAnAddress(text.to_owned())),
    }
}

/// Splits `eth0` or `eth0:PORT` into an interface name and an optional port.
fn split_interface_port(text: &str) -> (&str, Option<u16>) {
    let with_port = text.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    with_port.map_or((text, None), |(name, port)| (name, Some(port)))
}

/// Returns an interface's addresses, IPv4 first. The list is empty if there is no such interface.
fn interface_addresses(text: &str, port: u16) -> Vec<SocketAddr> {
    let (name, explicit_port) = split_interface_port(text);
    // Treat a failure to list the interfaces as an empty list.
    let entries = getifaddrs().into_iter().flatten().filter(|entry| entry.interface_name == name);
    let addresses = entries.filter_map(|entry| to_socket_addr(&entry.address?));
    let mut addresses: Vec<SocketAddr> = addresses
        .map(|address| SocketAddr::new(address.ip(), explicit_port.unwrap_or(port)))
        .collect();
    addresses.sort_by_key(SocketAddr::is_ipv6);
    addresses
}

/// Resolves `eth0` or `eth0:PORT`. Returns `None` if the interface does not exist or has no
/// address.
fn resolve_interface(text: &str, port: u16) -> Result<Option<SocketAddr>, AddressError> {
    let mut addresses = interface_addresses(text, port);
    if let Some(first) = addresses.first().copied() {
        addresses.retain(|address| address.is_ipv4() == first.is_ipv4());
    }
    match addresses.as_slice() {
        [] => Ok(None),
        [address] => Ok(Some(*address)),
        multiple => {
            let name = split_interface_port(text).0.to_owned();
            Err(AddressError::Several {
                name,
                addresses: multiple.iter().map(SocketAddr::ip).collect(),
            })
        }
    }
}

/// Converts an interface address, skipping IPv6 link-local ones.
fn to_socket_addr(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from((v4.ip(), 0)));
    let v6 = address.as_sockaddr_in6().map(SockaddrIn6::ip);
    v4.or_else(|| v6.filter(|ip| !ip.is_unicast_link_local()).map(|ip| SocketAddr::from((ip, 0))))
}

/// Returns whether an address belongs to a local interface. Returns `true` if that cannot be
/// determined.
pub fn is_local(ip: IpAddr) -> bool {
    let bound = UdpSocket::bind((ip, 0));
    !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// Returns the default route's source address. Connecting a UDP socket sends no packets.
fn default_route_ip() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // This address is reserved for documentation, so it uses the default route but belongs to no
    // host.
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

fn named_ip(interface: InterfaceAddress) -> Option<(String, IpAddr)> {
    Some((interface.interface_name, to_socket_addr(&interface.address?)?.ip()))
}

/// Returns the machine's only address, as Swarm does when there is no default route. Docker bridges
/// are ignored because they do not reach other machines.
fn only_ip(interfaces: impl Iterator<Item = (String, IpAddr)>) -> Option<IpAddr> {
    let is_bridge = |name: &str| name.starts_with("docker") || name.starts_with("br-");
    let mut external =
        interfaces.filter(|(name, ip)| ip.is_ipv4() && !ip.is_loopback() && !is_bridge(name));
    let (_, first) = external.next()?;
    external.next().is_none().then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn single_address_is_detected_without_a_default_route() {
        let interfaces = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "10.0.0.1"),
            ("eth1", "10.0.1.1"),
        ];
        for (count, expected) in [(2, None), (3, Some("10.0.0.1")), (4, None)] {
            let subset = interfaces[..count]
                .iter()
                .map(|(name, ip)| ((*name).to_owned(), ip.parse().unwrap()));
            assert_eq!(only_ip(subset), expected.map(|ip| ip.parse().unwrap()), "{count}");
        }
    }

    #[test]
    fn requested_address_overrides_configured_and_detected() {
        let any: SocketAddr = "0.0.0.0:2377".parse().unwrap();
        let custom: SocketAddr = "10.0.0.1:5".parse().unwrap();
        for (requested, configured, listen, expected) in [
            ("192.0.2.7", Some(custom), any, "192.0.2.7:2377"),
            ("192.0.2.7:99", None, any, "192.0.2.7:99"),
            ("::1", None, any, "[::1]:2377"),
            ("lo", None, any, "127.0.0.1:2377"),
            ("lo:99", None, any, "127.0.0.1:99"),
            ("", Some(custom), any, "10.0.0.1:5"),
            ("", None, "127.0.0.1:0".parse().unwrap(), "127.0.0.1:2377"),
        ] {
            let address = advertised(requested, configured, listen).unwrap();
            assert_eq!(address.to_string(), expected, "{requested}");
        }
    }

    #[test]
    fn mismatched_listen_address_is_rejected_with_a_hint() {
        for (requested, listen, suggested) in [
            ("", "127.0.0.1:2377", None),
            ("0.0.0.0:2377", "127.0.0.1:99", None),
            ("0.0.0.0", "0.0.0.0:99", None),
            ("0.0.0.0:99", "0.0.0.0:99", None),
            ("[::]:2377", "0.0.0.0:2377", None),
            ("127.0.0.1", "127.0.0.1:99", None),
            ("127.0.0.1:99", "127.0.0.1:99", None),
            ("lo", "127.0.0.1:99", None),
            ("lo:99", "127.0.0.1:99", None),
            ("127.0.0.1:98", "127.0.0.1:99", Some("127.0.0.1:98")),
            ("lo:98", "127.0.0.1:99", Some("127.0.0.1:98")),
            // A specific address is rejected if the daemon listens on all addresses, because the
            // user would assume that the other addresses are closed.
            ("127.0.0.1", "0.0.0.0:2377", Some("127.0.0.1:2377")),
            ("0.0.0.0:99", "127.0.0.1:99", Some("0.0.0.0:99")),
            ("nothing0", "0.0.0.0:2377", Some("IP:PORT")),
        ] {
            let result = require_listener(requested, listen.parse().unwrap());
            let message = result.err().map(|error| error.to_string());
            let hint =
                suggested.map(|suggested| format!("start cofferd with --listen-addr {suggested}"));
            assert_eq!(message.is_some(), hint.is_some(), "{requested} at {listen}: {message:?}");
            assert!(
                message.unwrap_or_default().ends_with(&hint.unwrap_or_default()),
                "{requested}"
            );
        }
    }

    #[test]
    fn only_the_default_listen_address_can_be_overridden() {
        for (requested, configured, expected) in [
            ("", "0.0.0.0:2377", Ok(None)),
            ("0.0.0.0", "0.0.0.0:2377", Ok(None)),
            ("0.0.0.0:99", "0.0.0.0:2377", Ok(Some("0.0.0.0:99"))),
            ("127.0.0.1", "0.0.0.0:2377", Ok(Some("127.0.0.1:2377"))),
            ("lo:99", "0.0.0.0:2377", Ok(Some("127.0.0.1:99"))),
            ("nothing0", "0.0.0.0:2377", Err(())),
            ("0.0.0.0:2377", "127.0.0.1:99", Ok(None)),
            ("0.0.0.0:98", "0.0.0.0:99", Err(())),
        ] {
            let expected = expected.map(|address| address.map(|address| address.parse().unwrap()));
            assert_eq!(
                listen_override(requested, configured.parse().unwrap()).map_err(drop),
                expected,
                "{requested}"
            );
        }
    }

    #[test]
    fn local_and_remote_addresses_are_distinguished() {
        assert!(is_local("127.0.0.1".parse().unwrap()));
        // This address is reserved for documentation, so no machine has it.
        assert!(!is_local("192.0.2.1".parse().unwrap()));
    }

    #[test]
    fn invalid_or_unspecified_address_is_rejected() {
        for text in ["host", "1.2.3", "1.2.3.4:x", "0.0.0.0", "[::]:1"] {
            assert!(parse(text, 1).is_err(), "{text}");
            let any = "0.0.0.0:1".parse().unwrap();
            assert_eq!(advertised(text, None, any), parse(text, 1), "{text}");
        }
    }
}
