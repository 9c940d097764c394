//! Where others reach this node: what was given, or what can be found out.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::sys::socket::{SockaddrIn6, SockaddrStorage};

/// Swarm's port.
const PORT: u16 = 2377;
/// Where the daemon listens unless it is told otherwise, as Swarm does.
pub const DEFAULT_LISTEN: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), PORT);

/// An address that cannot be used. The texts are Swarm's where Swarm has one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    #[error(
        "advertise address must be an IP address or a network interface of this machine, with an optional port, not \"{0}\""
    )]
    NotAnAddress(String),
    #[error("interface {name} has the addresses {}: say which one others can reach", listed(.addresses))]
    Several { name: String, addresses: Vec<IpAddr> },
    #[error("advertise address must be one that others can reach, not \"{0}\"")]
    Unspecified(String),
    #[error(
        "cofferd listens at {listen}, not at {asked}: leave the listen address out, or start cofferd with --listen-addr {wanted}"
    )]
    Elsewhere { asked: String, wanted: String, listen: SocketAddr },
    #[error(
        "listen address must be an IP address or network interface (with optional port number), not \"{0}\""
    )]
    NotAListenAddress(String),
    #[error("could not find the system's IP address - specify one with --advertise-addr")]
    NotFound,
}

fn listed(addresses: &[IpAddr]) -> String {
    addresses.iter().map(IpAddr::to_string).collect::<Vec<_>>().join(" and ")
}

/// The address to give to others: the one asked for, else the one configured, else the one listened on,
/// else that of the route to the world, else the only one that there is.
pub fn advertised(
    asked: &str,
    configured: Option<SocketAddr>,
    listen: SocketAddr,
) -> Result<SocketAddr, AddressError> {
    let port = if listen.port() == 0 { PORT } else { listen.port() };
    if !asked.is_empty() {
        return parse(asked, port).or_else(|refused| of_interface(asked, port)?.ok_or(refused));
    }
    if let Some(configured) = configured {
        return Ok(configured);
    }
    if !listen.ip().is_unspecified() {
        return Ok(SocketAddr::new(listen.ip(), port));
    }
    let found =
        own_ip().or_else(|| only_ip(getifaddrs().into_iter().flatten().filter_map(named_ip)));
    found.map(|ip| SocketAddr::new(ip, port)).ok_or(AddressError::NotFound)
}

/// Where a node is to listen that enters a cluster, if not where the daemon does. Only a daemon that was left at its
/// default takes another address.
pub fn chosen(asked: &str, configured: SocketAddr) -> Result<Option<SocketAddr>, AddressError> {
    match require_listener(asked, configured) {
        Err(_) if configured == DEFAULT_LISTEN => match socket_address(asked, PORT) {
            Some(address) => Ok(address),
            None => of_interface(asked, PORT)?
                .ok_or_else(|| AddressError::NotAListenAddress(asked.to_owned())),
        }
        .map(Some),
        judged => judged.map(|()| None),
    }
}

/// Refuses a listen address that is not the daemon's own: "IP" or the name of an interface, with a port or without one.
pub fn require_listener(asked: &str, listen: SocketAddr) -> Result<(), AddressError> {
    // Docker's clients send the second one where nobody said anything.
    if ["", "0.0.0.0:2377"].contains(&asked) {
        return Ok(());
    }
    let port = if listen.port() == 0 { PORT } else { listen.port() };
    let named = socket_address(asked, port).map_or_else(|| interface(asked, port), |one| vec![one]);
    let is_same = |one: &SocketAddr| {
        let is_everywhere = one.ip().is_unspecified() && listen.ip().is_unspecified();
        one.port() == port && (is_everywhere || one.ip() == listen.ip())
    };
    if named.iter().any(is_same) {
        return Ok(());
    }
    let wanted = named.first().map_or_else(|| "IP:PORT".to_owned(), ToString::to_string);
    Err(AddressError::Elsewhere { asked: asked.to_owned(), wanted, listen })
}

fn socket_address(text: &str, port: u16) -> Option<SocketAddr> {
    let address = text.parse::<SocketAddr>().ok();
    address.or_else(|| text.parse().ok().map(|ip| SocketAddr::new(ip, port)))
}

/// Takes "IP" or "IP:PORT".
pub fn parse(text: &str, port: u16) -> Result<SocketAddr, AddressError> {
    match socket_address(text, port) {
        Some(address) if address.ip().is_unspecified() => {
            Err(AddressError::Unspecified(text.to_owned()))
        }
        Some(address) => Ok(address),
        None => Err(AddressError::NotAnAddress(text.to_owned())),
    }
}

/// "eth0" or "eth0:PORT": the interface's name, and the port if there is one.
fn interface_named(text: &str) -> (&str, Option<u16>) {
    let with_port = text.rsplit_once(':').and_then(|(name, port)| Some((name, port.parse().ok()?)));
    with_port.map_or((text, None), |(name, port)| (name, Some(port)))
}

/// The addresses of such an interface, those of IPv4 first. None if there is no interface of that name.
fn interface(text: &str, port: u16) -> Vec<SocketAddr> {
    let (name, own_port) = interface_named(text);
    // Without a list there are none.
    let all = getifaddrs().into_iter().flatten().filter(|one| one.interface_name == name);
    let all = all.filter_map(|one| address_of(&one.address?));
    let mut all: Vec<SocketAddr> =
        all.map(|one| SocketAddr::new(one.ip(), own_port.unwrap_or(port))).collect();
    all.sort_by_key(SocketAddr::is_ipv6);
    all
}

/// Takes "eth0" or "eth0:PORT". Nothing if there is no such interface, or if it has no address.
fn of_interface(text: &str, port: u16) -> Result<Option<SocketAddr>, AddressError> {
    let mut all = interface(text, port);
    if let Some(first) = all.first().copied() {
        all.retain(|one| one.is_ipv4() == first.is_ipv4());
    }
    match all.as_slice() {
        [] => Ok(None),
        [address] => Ok(Some(*address)),
        several => {
            let name = interface_named(text).0.to_owned();
            Err(AddressError::Several {
                name,
                addresses: several.iter().map(SocketAddr::ip).collect(),
            })
        }
    }
}

/// One that can be reached from another link, too.
fn address_of(address: &SockaddrStorage) -> Option<SocketAddr> {
    let v4 = address.as_sockaddr_in().map(|v4| SocketAddr::from((v4.ip(), 0)));
    let v6 = address.as_sockaddr_in6().map(SockaddrIn6::ip);
    v4.or_else(|| v6.filter(|ip| !ip.is_unicast_link_local()).map(|ip| SocketAddr::from((ip, 0))))
}

/// Whether an interface of this machine has an address. What cannot be found out counts as here.
pub fn is_here(ip: IpAddr) -> bool {
    let bound = UdpSocket::bind((ip, 0));
    !bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

/// The source address of packets to the world. Connecting a datagram socket sends none.
fn own_ip() -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    // A documentation address: routed like any other, owned by nobody.
    socket.connect((Ipv4Addr::new(192, 0, 2, 1), 9)).ok()?;
    Some(socket.local_addr().ok()?.ip()).filter(|ip| !ip.is_unspecified())
}

fn named_ip(interface: InterfaceAddress) -> Option<(String, IpAddr)> {
    Some((interface.interface_name, address_of(&interface.address?)?.ip()))
}

/// Of a machine without a default route, as Swarm finds it. The bridges of a Docker Engine lead to no other machine.
fn only_ip(interfaces: impl Iterator<Item = (String, IpAddr)>) -> Option<IpAddr> {
    let is_bridge = |name: &str| name.starts_with("docker") || name.starts_with("br-");
    let mut outer =
        interfaces.filter(|(name, ip)| ip.is_ipv4() && !ip.is_loopback() && !is_bridge(name));
    let (_, first) = outer.next()?;
    outer.next().is_none().then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_with_one_address_of_its_own_needs_no_route_to_find_it() {
        let all = [
            ("lo", "127.0.0.1"),
            ("docker0", "172.17.0.1"),
            ("eth0", "10.0.0.1"),
            ("eth1", "10.0.1.1"),
        ];
        for (count, expected) in [(2, None), (3, Some("10.0.0.1")), (4, None)] {
            let some =
                all[..count].iter().map(|(name, ip)| ((*name).to_owned(), ip.parse().unwrap()));
            assert_eq!(only_ip(some), expected.map(|ip| ip.parse().unwrap()), "{count}");
        }
    }

    #[test]
    fn what_is_asked_for_goes_before_what_is_configured_and_found() {
        let any: SocketAddr = "0.0.0.0:2377".parse().unwrap();
        let given: SocketAddr = "10.0.0.1:5".parse().unwrap();
        for (asked, configured, listen, expected) in [
            ("192.0.2.7", Some(given), any, "192.0.2.7:2377"),
            ("192.0.2.7:99", None, any, "192.0.2.7:99"),
            ("::1", None, any, "[::1]:2377"),
            ("lo", None, any, "127.0.0.1:2377"),
            ("lo:99", None, any, "127.0.0.1:99"),
            ("", Some(given), any, "10.0.0.1:5"),
            ("", None, "127.0.0.1:0".parse().unwrap(), "127.0.0.1:2377"),
        ] {
            let found = advertised(asked, configured, listen).unwrap();
            assert_eq!(found.to_string(), expected, "{asked}");
        }
    }

    #[test]
    fn a_listen_address_is_the_daemons_own_or_refused_with_the_flag_for_it() {
        for (asked, listen, wanted) in [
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
            // Fewer than it listens at: nobody is to believe that the others are closed.
            ("127.0.0.1", "0.0.0.0:2377", Some("127.0.0.1:2377")),
            ("0.0.0.0:99", "127.0.0.1:99", Some("0.0.0.0:99")),
            ("nothing0", "0.0.0.0:2377", Some("IP:PORT")),
        ] {
            let judged = require_listener(asked, listen.parse().unwrap());
            let flag = judged.err().map(|error| error.to_string());
            let end = wanted.map(|wanted| format!("start cofferd with --listen-addr {wanted}"));
            assert_eq!(flag.is_some(), end.is_some(), "{asked} at {listen}: {flag:?}");
            assert!(flag.unwrap_or_default().ends_with(&end.unwrap_or_default()), "{asked}");
        }
    }

    #[test]
    fn only_a_daemon_at_its_default_takes_another_listen_address() {
        for (asked, configured, expected) in [
            ("", "0.0.0.0:2377", Ok(None)),
            ("0.0.0.0", "0.0.0.0:2377", Ok(None)),
            ("0.0.0.0:99", "0.0.0.0:2377", Ok(Some("0.0.0.0:99"))),
            ("127.0.0.1", "0.0.0.0:2377", Ok(Some("127.0.0.1:2377"))),
            ("lo:99", "0.0.0.0:2377", Ok(Some("127.0.0.1:99"))),
            ("nothing0", "0.0.0.0:2377", Err(())),
            ("0.0.0.0:2377", "127.0.0.1:99", Ok(None)),
            ("0.0.0.0:98", "0.0.0.0:99", Err(())),
        ] {
            let expected = expected.map(|one| one.map(|one| one.parse().unwrap()));
            assert_eq!(
                chosen(asked, configured.parse().unwrap()).map_err(drop),
                expected,
                "{asked}"
            );
        }
    }

    #[test]
    fn an_address_of_this_machine_is_told_from_one_of_another() {
        assert!(is_here("127.0.0.1".parse().unwrap()));
        // A documentation address: no machine has it.
        assert!(!is_here("192.0.2.1".parse().unwrap()));
    }

    #[test]
    fn text_that_is_no_reachable_address_is_refused() {
        for text in ["host", "1.2.3", "1.2.3.4:x", "0.0.0.0", "[::]:1"] {
            assert!(parse(text, 1).is_err(), "{text}");
            let any = "0.0.0.0:1".parse().unwrap();
            assert_eq!(advertised(text, None, any), parse(text, 1), "{text}");
        }
    }
}
