//! The load balancers in front of the managers, and the two ways in which they report a client's
//! address: the PROXY protocol and `X-Forwarded-For`.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use crate::access::Network;

const BALANCERS_MAX: usize = 64;
/// The length of the shortest header of either version of the PROXY protocol.
const HEADER_BYTES_MIN: usize = 15;
/// The limit that the protocol sets for the text version.
const LINE_BYTES_MAX: usize = 107;
/// The limit on a binary header, whose extensions take a few hundred bytes at most in practice.
const BINARY_BYTES_MAX: usize = 2_048;
const BINARY_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Networks of load balancers, none of which overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balancers(Arc<[Balancer]>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Balancer {
    network: Network,
    mechanism: Mechanism,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mechanism {
    ProxyProtocol,
    ForwardedFor,
}

/// Where a request comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    pub address: IpAddr,
    /// The load balancer that reported `address`, if Coffer did not see it itself.
    pub balancer: Option<IpAddr>,
}

/// An error for an invalid `--load-balancer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BalancerError {
    #[error(
        "invalid --load-balancer: expected NETWORK=proxy-protocol, NETWORK=x-forwarded-for or none, such as 10.0.0.0/28=proxy-protocol"
    )]
    Form,
    #[error("there can be at most {BALANCERS_MAX} networks of load balancers")]
    TooMany,
    #[error("the networks {0} and {1} overlap: give each load balancer one mechanism")]
    Overlap(Network, Network),
    #[error("with {0}, anyone could forge their address: list only your load balancers")]
    Everyone(Network),
}

/// An error for a header from a load balancer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardingError {
    #[error(
        "expected a PROXY protocol header, because --load-balancer lists this address: turn it on in the load balancer"
    )]
    ProxyHeader,
    #[error("the load balancer sent an X-Forwarded-For header that does not end with an address")]
    ForwardedFor,
}

/// The result of parsing the start of a connection that must have a PROXY protocol header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyHeader {
    /// At least this many more bytes belong to the header.
    Incomplete(usize),
    /// The client's address. A load balancer's own health check has none.
    Complete(Option<IpAddr>),
}

impl Balancers {
    /// Parses a list of `NETWORK=MECHANISM` entries, whose networks must not overlap.
    pub fn parse(texts: &[String]) -> Result<Self, BalancerError> {
        if texts.len() > BALANCERS_MAX {
            return Err(BalancerError::TooMany);
        }

        let mut balancers: Vec<Balancer> = Vec::new();
        for text in texts {
            let (network, mechanism) = match text.split_once('=') {
                Some((network, "proxy-protocol")) => (network, Mechanism::ProxyProtocol),
                Some((network, "x-forwarded-for")) => (network, Mechanism::ForwardedFor),
                _ => return Err(BalancerError::Form),
            };

            let network = Network::parse(network).or(Err(BalancerError::Form))?;
            // A listed address is trusted to say who the client is, so listing every address would
            // let any client claim to be another.
            if network.is_everything() {
                return Err(BalancerError::Everyone(network));
            }
            if let Some(other) = balancers.iter().find(|other| other.network.overlaps(network)) {
                return Err(BalancerError::Overlap(other.network, network));
            }

            balancers.push(Balancer { network, mechanism });
        }

        Ok(Self(balancers.into()))
    }

    /// Returns the list in the form that `parse` takes.
    pub fn to_strings(&self) -> Vec<String> {
        self.0.iter().map(ToString::to_string).collect()
    }

    /// Returns whether connections from an address must start with a PROXY protocol header.
    pub fn sends_proxy_header(&self, address: IpAddr) -> bool {
        self.mechanism_of(address) == Some(Mechanism::ProxyProtocol)
    }

    /// Returns the source of one request, given its `X-Forwarded-For` headers in order. Each proxy
    /// appends its client, so everything before the last unlisted address may be forged.
    pub fn forwarded_source<'a>(
        &self,
        connection: Source,
        headers: impl DoubleEndedIterator<Item = &'a [u8]>,
    ) -> Result<Source, ForwardingError> {
        let appends = |address| self.mechanism_of(address) == Some(Mechanism::ForwardedFor);
        let mut source = connection;
        // A balancer that uses the PROXY protocol passes on what the client wrote.
        if connection.balancer.is_some() {
            return Ok(source);
        }
        let mut entries = headers.flat_map(|header| header.split(|byte| *byte == b',')).rev();
        while appends(source.address)
            && let Some(entry) = entries.next()
        {
            let client = parse_address(entry).ok_or(ForwardingError::ForwardedFor)?;
            source = connection.reporting(Some(client));
        }
        Ok(source)
    }

    fn mechanism_of(&self, address: IpAddr) -> Option<Mechanism> {
        let balancer = self.0.iter().find(|balancer| balancer.network.contains(address))?;
        Some(balancer.mechanism)
    }
}

impl Source {
    /// Returns the source that this load balancer has reported, or the balancer itself.
    #[must_use]
    pub fn reporting(self, client: Option<IpAddr>) -> Self {
        let balancer = Some(self.address);
        client.map_or(self, |client| Self { balancer, ..client.into() })
    }
}

impl From<IpAddr> for Source {
    fn from(address: IpAddr) -> Self {
        Self { address: address.to_canonical(), balancer: None }
    }
}

impl ProxyHeader {
    /// Parses version 1 or 2 of the protocol. A caller that reads only as many bytes as this asks
    /// for never reads beyond the header.
    pub fn parse(bytes: &[u8]) -> Result<Self, ForwardingError> {
        let header = if bytes.len() < HEADER_BYTES_MIN {
            Some(Self::Incomplete(HEADER_BYTES_MIN.saturating_sub(bytes.len())))
        } else if let Some(rest) = bytes.strip_prefix(BINARY_SIGNATURE) {
            Self::parse_binary(rest)
        } else if bytes.starts_with(b"PROXY ") && bytes.len() <= LINE_BYTES_MAX {
            bytes.strip_suffix(b"\r\n").map_or(Some(Self::Incomplete(1)), Self::parse_line)
        } else {
            None
        };
        header.ok_or(ForwardingError::ProxyHeader)
    }

    fn parse_line(line: &[u8]) -> Option<Self> {
        match *str::from_utf8(line).ok()?.split(' ').collect::<Vec<_>>() {
            [_, "UNKNOWN", ..] => Some(Self::Complete(None)),
            [_, "TCP4" | "TCP6", client, _, _, _] => {
                Some(Self::Complete(Some(client.parse().ok()?)))
            }
            _ => None,
        }
    }

    fn parse_binary(bytes: &[u8]) -> Option<Self> {
        let Some(([command, transport, length @ ..], rest)) = bytes.split_first_chunk::<4>() else {
            return Some(Self::Incomplete(1));
        };
        let length = usize::from(u16::from_be_bytes(*length));
        if length > rest.len() {
            let missing = length.saturating_sub(rest.len());
            return (length <= BINARY_BYTES_MAX).then_some(Self::Incomplete(missing));
        }
        let client = match (command, transport) {
            // The command LOCAL, or the command PROXY with an unspecified transport.
            (0x20, _) | (0x21, 0x00) => None,
            // TCP over IPv4 and IPv6: both addresses, and then both ports.
            (0x21, 0x11) if length >= 12 => Some(IpAddr::from(*rest.first_chunk::<4>()?)),
            (0x21, 0x21) if length >= 36 => Some(IpAddr::from(*rest.first_chunk::<16>()?)),
            _ => return None,
        };
        Some(Self::Complete(client))
    }
}

/// Parses an address. Some load balancers add the client's port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry.trim_ascii()).ok()?;
    text.parse().or_else(|_| text.parse().map(|addr: SocketAddr| addr.ip())).ok()
}

impl fmt::Display for Balancer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.mechanism {
            Mechanism::ProxyProtocol => write!(f, "{}=proxy-protocol", self.network),
            Mechanism::ForwardedFor => write!(f, "{}=x-forwarded-for", self.network),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.address.fmt(f)?;
        self.balancer.iter().try_for_each(|balancer| write!(f, " via {balancer}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(texts: &str) -> Result<Balancers, BalancerError> {
        Balancers::parse(&texts.split(' ').map(str::to_owned).collect::<Vec<_>>())
    }

    fn source(address: &str) -> Source {
        address.parse::<IpAddr>().unwrap().into()
    }

    #[test]
    fn each_network_has_exactly_one_mechanism() {
        for (texts, expected) in [
            ("10.0.0.1", "expected NETWORK="),
            ("10.0.0.1=both", "expected NETWORK="),
            ("::/0=x-forwarded-for", "anyone could forge"),
            ("10.0.0.1=proxy-protocol 10.0.0.0/8=x-forwarded-for", "overlap"),
        ] {
            assert!(parse(texts).unwrap_err().to_string().contains(expected), "{texts}");
        }
    }

    #[test]
    fn only_the_last_unlisted_address_counts() {
        let balancers = parse("10.0.0.0/24=x-forwarded-for 10.0.1.1=proxy-protocol").unwrap();
        let resolve = |connection, headers: &[&str]| {
            let headers = headers.iter().map(|header| header.as_bytes());
            let source = balancers.forwarded_source(connection, headers);
            source.map_or_else(|_| "refused".to_owned(), |source| source.to_string())
        };
        for (from, headers, expected) in [
            ("10.0.0.1", &["6.6.6.6, 1.1.1.1"][..], "1.1.1.1 via 10.0.0.1"),
            ("10.0.0.1", &["6.6.6.6", "junk, 1.1.1.1:80,10.0.0.2"], "1.1.1.1 via 10.0.0.1"),
            ("10.0.0.1", &["6.6.6.6, 10.0.1.1"], "10.0.1.1 via 10.0.0.1"),
            ("10.0.0.1", &["::ffff:1.1.1.1"], "1.1.1.1 via 10.0.0.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("10.0.0.1", &["6.6.6.6, unknown"], "refused"),
            ("10.0.1.1", &["6.6.6.6"], "10.0.1.1"),
            ("1.1.1.1", &["6.6.6.6", "junk"], "1.1.1.1"),
        ] {
            assert_eq!(resolve(source(from), headers), expected, "{headers:?} from {from}");
        }
        let proxied = source("10.0.1.1").reporting("10.0.0.1".parse().ok());
        assert_eq!(resolve(proxied, &["6.6.6.6"]), "10.0.0.1 via 10.0.1.1");
    }

    /// Reads a header as a connection does. Returns `None` if it is refused or not read exactly.
    fn read_client(header: &[u8]) -> Option<String> {
        let mut length = 0;
        loop {
            match ProxyHeader::parse(&header[..length]).ok()? {
                ProxyHeader::Incomplete(missing) => length += missing,
                ProxyHeader::Complete(client) => {
                    let client = client.map_or_default(|client| client.to_string());
                    return (length == header.len()).then_some(client);
                }
            }
        }
    }

    #[test]
    fn proxy_header_is_read_exactly_to_its_end() {
        let binary = |rest: &[u8]| [BINARY_SIGNATURE, rest].concat();
        for (header, expected) in [
            (b"PROXY TCP4 1.1.1.1 10.0.0.1 5 6\r\n".to_vec(), Some("1.1.1.1")),
            (b"PROXY TCP6 fd00::1 fd00::2 5 6\r\n".to_vec(), Some("fd00::1")),
            (b"PROXY UNKNOWN\r\n".to_vec(), Some("")),
            (
                binary(b"\x21\x11\0\x0f\x01\x01\x01\x01\x0a\0\0\x01\0\x05\0\x06\x04\0\0"),
                Some("1.1.1.1"),
            ),
            (binary(b"\x20\0\0\0"), Some("")),
            (binary(b"\x21\x11\0\x04\x01\x01\x01\x01"), None),
            (binary(b"\x21\x11\xff\xff"), None),
            (b"PROXY TCP4 host 10.0.0.1 5 6\r\n".to_vec(), None),
            (b"PROXY ".repeat(20), None),
            (b"GET / HTTP/1.1\r\n".to_vec(), None),
        ] {
            let client = read_client(&header);
            assert_eq!(client.as_deref(), expected, "{header:?}");
        }
    }
}
