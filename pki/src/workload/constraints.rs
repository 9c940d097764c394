//! The name constraints of an imported CA (RFC 5280, section 4.2.1.10).

use std::fmt;
use std::net::IpAddr;

use x509_parser::extensions::{GeneralName, GeneralSubtree, NameConstraints};

use super::name::{is_label_byte, octets, parent};
use super::request::parse_address;
use super::{CaError, Name};

/// The constraints of one CA on the types of name that Coffer issues.
#[derive(Default)]
pub(super) struct Constraints {
    permitted: Vec<Subtree>,
    excluded: Vec<Subtree>,
}

#[derive(PartialEq)]
enum Subtree {
    /// A domain and the names below it. With a leading dot, only the names below it.
    Dns(String),
    Ip {
        network: IpAddr,
        mask: Vec<u8>,
    },
    Uri,
}

impl Constraints {
    pub(super) fn parse(extension: &NameConstraints<'_>, der: &[u8]) -> Result<Self, CaError> {
        // x509-parser silently skips a list that it cannot read, which would lift the constraint.
        let encoded =
            yasna::parse_der(der, |reader| reader.collect_sequence_of(|list| list.read_der()));
        let parsed_count =
            extension.permitted_subtrees.iter().chain(&extension.excluded_subtrees).count();
        if encoded.map(|lists| lists.len()) != Ok(parsed_count) {
            return Err(CaError::Constraint);
        }
        let parse = |list: &Option<Vec<GeneralSubtree<'_>>>| {
            let subtrees = list.iter().flatten().map(|subtree| Subtree::parse(&subtree.base));
            subtrees.filter_map(Result::transpose).collect::<Result<_, _>>()
        };
        Ok(Self {
            permitted: parse(&extension.permitted_subtrees)?,
            excluded: parse(&extension.excluded_subtrees)?,
        })
    }

    /// Describes the constraint that `name` violates, if there is one.
    pub(super) fn violation(&self, name: &Name) -> Option<String> {
        if let Some(subtree) = self.excluded.iter().find(|subtree| subtree.overlaps(name)) {
            return Some(format!("exclude {subtree}"));
        }
        let mut permitted = Vec::new();
        for subtree in &self.permitted {
            match subtree.contains(name) {
                Some(true) => return None,
                Some(false) => permitted.push(subtree.to_string()),
                None => {}
            }
        }
        (!permitted.is_empty()).then(|| format!("allow only {}", permitted.join(", ")))
    }

    /// Returns whether URIs are constrained. If so, rustls rejects every certificate that has one.
    pub(super) fn restricts_uris(&self) -> bool {
        self.permitted.contains(&Subtree::Uri) || self.excluded.contains(&Subtree::Uri)
    }
}

impl Subtree {
    /// Parses the base of a name constraint. Returns `None` for a type of name that Coffer never
    /// issues.
    fn parse(base: &GeneralName<'_>) -> Result<Option<Self>, CaError> {
        match base {
            GeneralName::DNSName(domain) if is_domain_constraint(domain) => {
                Ok(Some(Self::Dns(domain.to_ascii_lowercase())))
            }
            // The bytes are an address, followed by a mask of the same length.
            GeneralName::IPAddress(bytes) if bytes.len().is_multiple_of(2) => {
                let (network, mask) = bytes.split_at(bytes.len() / 2);
                let network = parse_address(network).ok_or(CaError::Constraint)?;
                Ok(Some(Self::Ip { network, mask: mask.to_vec() }))
            }
            GeneralName::URI(_) => Ok(Some(Self::Uri)),
            GeneralName::DirectoryName(_) => Err(CaError::DirectoryConstraint),
            GeneralName::DNSName(_) | GeneralName::IPAddress(_) | GeneralName::Invalid(..) => {
                Err(CaError::Constraint)
            }
            GeneralName::OtherName(..)
            | GeneralName::RFC822Name(_)
            | GeneralName::X400Address(_)
            | GeneralName::EDIPartyName(_)
            | GeneralName::RegisteredID(_) => Ok(None),
        }
    }

    /// Returns whether everything that `name` covers is in this subtree, or `None` if the subtree
    /// is for another type of name.
    fn contains(&self, name: &Name) -> Option<bool> {
        match (self, name) {
            (Self::Dns(domain), Name::Dns(name)) => Some(
                domain.is_empty()
                    || name.as_str() == domain
                    || name.is_below(domain.trim_start_matches('.')),
            ),
            (Self::Ip { network, mask }, Name::Ip(address)) => {
                let masked = |address| octets(address).into_iter().zip(mask).map(|(a, b)| a & b);
                Some(
                    network.is_ipv4() == address.is_ipv4() && masked(*network).eq(masked(*address)),
                )
            }
            (Self::Dns(_), Name::Ip(_)) | (Self::Ip { .. }, Name::Dns(_)) | (Self::Uri, _) => None,
        }
    }

    /// Returns whether anything that `name` covers is in this subtree.
    fn overlaps(&self, name: &Name) -> bool {
        let covers_domain = matches!((self, name), (Self::Dns(domain), Name::Dns(name))
            if name.is_wildcard() && parent(name.as_str()) == parent(domain));
        covers_domain || self.contains(name) == Some(true)
    }
}

impl fmt::Display for Subtree {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Dns(domain) if domain.is_empty() => f.write_str("all DNS names"),
            Self::Dns(domain) => f.write_str(domain),
            Self::Ip { network, mask } => {
                write!(f, "{network}/{}", mask.iter().map(|byte| byte.count_ones()).sum::<u32>())
            }
            Self::Uri => f.write_str("URIs"),
        }
    }
}

/// Returns whether `domain` is a DNS name with an optional leading dot, or is empty for all names.
fn is_domain_constraint(domain: &str) -> bool {
    let mut labels = domain.strip_prefix('.').unwrap_or(domain).split('.');
    domain.is_empty() || labels.all(|label| !label.is_empty() && label.bytes().all(is_label_byte))
}
