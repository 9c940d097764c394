//! DNS names and addresses in normal form, and the patterns that profiles match them against.

use std::fmt;
use std::net::IpAddr;

const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// The reason that a name or pattern is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("a DNS name must be 1 to {NAME_BYTES_MAX} bytes long")]
    Length,
    #[error("each label of a DNS name must be 1 to {LABEL_BYTES_MAX} bytes long")]
    LabelLength,
    #[error("a DNS name may contain only ASCII letters, digits, `-`, `_` and `.`")]
    Character,
    #[error("a label of a DNS name cannot start or end with `-`")]
    Hyphen,
    #[error("`*` must be the whole first label, with at least two labels after it")]
    Wildcard,
    #[error("the last label of a DNS name cannot be a number, as in an IP address")]
    Numeric,
    #[error("IPv4-mapped addresses are not allowed; use the IPv4 address itself")]
    Mapped,
}

/// A lowercase DNS name without a final dot. Its first label may be `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DnsName(Box<str>);

impl DnsName {
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let text = text.strip_suffix('.').unwrap_or(text);
        if !(1..=NAME_BYTES_MAX).contains(&text.len()) {
            return Err(NameError::Length);
        }
        let name = text.to_ascii_lowercase();
        let base = name.strip_prefix("*.").filter(|base| base.contains('.')).unwrap_or(&name);
        if let Some(error) = base.split('.').find_map(label_error) {
            return Err(error);
        }
        if base.rsplit('.').next().is_some_and(is_number) {
            return Err(NameError::Numeric);
        }
        Ok(Self(name.into()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub fn is_wildcard(&self) -> bool {
        self.0.starts_with('*')
    }

    /// Returns whether this name is at any depth below `domain`.
    pub(super) fn is_below(&self, domain: &str) -> bool {
        self.0.strip_suffix(domain).is_some_and(|labels| labels.ends_with('.'))
    }
}

impl fmt::Display for DnsName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

/// A name that a certificate can be requested for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Name {
    Dns(DnsName),
    Ip(IpAddr),
}

impl Name {
    /// Parses an IP address or, if the text is not one, a DNS name.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        text.parse().map_or_else(|_| DnsName::parse(text).map(Self::Dns), Self::from_address)
    }

    pub(super) fn from_address(address: IpAddr) -> Result<Self, NameError> {
        if address == address.to_canonical() {
            Ok(Self::Ip(address))
        } else {
            Err(NameError::Mapped)
        }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(name) => name.fmt(f),
            Self::Ip(address) => address.fmt(f),
        }
    }
}

/// A set of DNS names: `a.b` is that name, `*.a.b` any name one label below it, and `.a.b` any name
/// below it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DnsPattern {
    base: DnsName,
    depth: Depth,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Depth {
    Exact,
    OneLabel,
    Any,
}

impl DnsPattern {
    pub fn parse(text: &str) -> Result<Self, NameError> {
        let (depth, base) = match text.split_once('.') {
            Some(("*", base)) => (Depth::OneLabel, base),
            Some(("", base)) => (Depth::Any, base),
            _ => (Depth::Exact, text),
        };
        let base = DnsName::parse(base)?;
        if base.is_wildcard() { Err(NameError::Wildcard) } else { Ok(Self { base, depth }) }
    }

    /// Returns the name if the pattern matches only one.
    pub fn exact(&self) -> Option<&DnsName> {
        (self.depth == Depth::Exact).then_some(&self.base)
    }

    /// Returns whether `name` is in the set. A wildcard matches if every name that it covers does,
    /// so the caller must decide separately whether to allow wildcards.
    pub fn matches(&self, name: &DnsName) -> bool {
        match self.depth {
            Depth::Exact => *name == self.base,
            Depth::OneLabel => parent(name.as_str()) == Some(self.base.as_str()),
            Depth::Any => name.is_below(self.base.as_str()),
        }
    }
}

impl fmt::Display for DnsPattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let prefix = match self.depth {
            Depth::Exact => "",
            Depth::OneLabel => "*.",
            Depth::Any => ".",
        };
        write!(f, "{prefix}{}", self.base)
    }
}

/// Returns a name without its first label.
pub(super) fn parent(name: &str) -> Option<&str> {
    name.split_once('.').map(|(_, parent)| parent)
}

/// Returns the 4 or 16 bytes that represent an address in a certificate.
pub(super) fn octets(address: IpAddr) -> Vec<u8> {
    match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    }
}

/// Returns whether `uri` is the SPIFFE ID of a workload.
pub(super) fn is_spiffe_id(uri: &str) -> bool {
    let is_segment = |segment: &str| {
        !matches!(segment, "" | "." | "..")
            && segment.bytes().all(|byte| byte == b'.' || is_label_byte(byte))
    };
    let parts = uri.strip_prefix("spiffe://").and_then(|rest| rest.split_once('/'));
    parts.is_some_and(|(domain, path)| {
        uri.len() <= 2_048
            && domain.len() <= 255
            && !domain.bytes().any(|byte| byte.is_ascii_uppercase())
            && path.split('/').chain([domain]).all(is_segment)
    })
}

fn label_error(label: &str) -> Option<NameError> {
    if label.contains('*') {
        Some(NameError::Wildcard)
    } else if !label.bytes().all(is_label_byte) {
        Some(NameError::Character)
    } else if !(1..=LABEL_BYTES_MAX).contains(&label.len()) {
        Some(NameError::LabelLength)
    } else {
        (label.starts_with('-') || label.ends_with('-')).then_some(NameError::Hyphen)
    }
}

pub(super) fn is_label_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

/// Returns whether resolvers read a label as part of an address, as in `127.1` or `0x7f000001`.
fn is_number(label: &str) -> bool {
    match label.strip_prefix("0x") {
        Some(digits) => digits.bytes().all(|byte| byte.is_ascii_hexdigit()),
        None => label.bytes().all(|byte| byte.is_ascii_digit()),
    }
}
