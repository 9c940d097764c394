//! Parses the client certificates of remote users and programs, which are issued by the operator's
//! own CA. Verifying the issuer is left to the TLS library.

use std::net::IpAddr;

use data_encoding::HEXUPPER;
use ring::digest;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::identity::Claim;
use crate::profile::SERIAL_BYTES;
use crate::public::KeyDigest;
use crate::validity::Validity;

/// The length, in characters, to which names are truncated. It matches the X.509 limit for a common
/// name.
pub const NAME_CHARS_MAX: usize = 64;

/// The subject of a client certificate, for display and auditing. The text comes from another CA
/// and grants no permissions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientName {
    name: String,
    serial: Vec<u8>,
}

impl ClientName {
    /// Combines a name and a serial number. Line breaks, terminal controls and text
    /// direction controls are removed from the name.
    pub fn new(name: &str, serial: &[u8]) -> Self {
        let name = name.chars().filter(|c| is_printable(*c)).take(NAME_CHARS_MAX);
        let serial = serial.iter().copied().skip_while(|byte| *byte == 0).take(SERIAL_BYTES);
        let mut serial: Vec<u8> = serial.collect();
        if serial.is_empty() {
            serial.push(0);
        }
        Self { name: name.collect::<String>().trim().to_owned(), serial }
    }

    /// Returns the name, which is empty if the certificate has none.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the serial number without leading zeros. It is at least one byte long.
    pub fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// Formats the serial number as `openssl x509 -serial` does.
    pub fn serial_text(&self) -> String {
        HEXUPPER.encode(&self.serial)
    }
}

/// Returns whether a character is safe to display. Control, invisible and text direction characters
/// are not.
pub fn is_printable(c: char) -> bool {
    !c.is_control()
        && !matches!(c, '\u{ad}' | '\u{61c}' | '\u{feff}' | '\u{200b}'..='\u{200f}')
        && !matches!(c, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        && !matches!(c, '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// The fields extracted from a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    pub name: ClientName,
    pub key: KeyDigest,
    /// The last second of validity, as a Unix timestamp.
    pub not_after_secs: u64,
    /// Whether the certificate has an extended key usage. Without one, it could be a server
    /// certificate.
    pub has_purpose: bool,
    /// Whether this is a node certificate, from this or any other cluster.
    pub is_node: bool,
}

impl ClientCertificate {
    /// Parses a DER certificate, or returns `None` if it is malformed.
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let key = digest::digest(&digest::SHA256, parsed.public_key().raw);
        Some(Self {
            name: ClientName::new(&name_of(&parsed), parsed.raw_serial()),
            key: KeyDigest::from_bytes(key.as_ref().try_into().ok()?),
            not_after_secs: Validity::of(&parsed).not_after_secs,
            has_purpose: parsed.extended_key_usage().ok()?.is_some(),
            is_node: Claim::from_der(der).is_ok(),
        })
    }
}

/// Returns the common name, or else the first subject alternative name.
fn name_of(certificate: &X509Certificate<'_>) -> String {
    let common_name = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
    if let Some(common_name) = common_name.filter(|name| !name.trim().is_empty()) {
        return common_name.to_owned();
    }
    let alt_names = certificate.subject_alternative_name().ok().flatten();
    let mut alt_names = alt_names.iter().flat_map(|names| &names.value.general_names);
    alt_names.find_map(format_general_name).unwrap_or_default()
}

fn format_general_name(name: &GeneralName<'_>) -> Option<String> {
    if let GeneralName::DNSName(text) | GeneralName::RFC822Name(text) | GeneralName::URI(text) =
        name
    {
        return Some((*text).to_owned());
    }
    let GeneralName::IPAddress(bytes) = name else { return None };
    let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
    let ip = v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from));
    Some(ip.ok()?.to_string())
}

#[cfg(test)]
mod tests {
    use rcgen::{
        CertificateParams, DnType, ExtendedKeyUsagePurpose, KeyPair, SanType, SerialNumber,
    };

    use super::*;
    use crate::tests::fixture::Root;

    fn read(change: impl FnOnce(&mut CertificateParams)) -> ClientCertificate {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.serial_number = Some(SerialNumber::from_slice(&[0x4a, 0x3f]));
        change(&mut params);
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        ClientCertificate::read(params.self_signed(&key).unwrap().der()).unwrap()
    }

    fn set_names(
        params: &mut CertificateParams,
        common_name: Option<&str>,
        alt_names: Vec<SanType>,
    ) {
        params.subject_alt_names = alt_names;
        if let Some(common_name) = common_name {
            params.distinguished_name.push(DnType::CommonName, common_name);
        }
    }

    #[test]
    fn client_name_is_common_name_or_first_san() {
        let dns = || SanType::DnsName("laptop.example".try_into().unwrap());
        let ip = || SanType::IpAddress("10.0.0.7".parse().unwrap());
        for (common_name, alt_names, expected) in [
            (Some("laptop"), vec![dns()], "laptop"),
            (None, vec![dns(), ip()], "laptop.example"),
            (Some(" "), vec![ip()], "10.0.0.7"),
            (None, vec![], ""),
        ] {
            let client = read(|params| set_names(params, common_name, alt_names)).name;
            let actual = (client.name(), client.serial_text());
            assert_eq!(actual, (expected, "4A3F".to_owned()), "{common_name:?}");
        }
    }

    #[test]
    fn client_name_and_serial_are_sanitized() {
        for (name, expected) in [
            ("a\nb\u{1b}[31m\r\0c", "ab[31mc"),
            ("x\u{202e}toor\u{2066}\u{200b}", "xtoor"),
            (" \u{2028} ", ""),
            ("J\u{f6}rg", "J\u{f6}rg"),
            (&"x".repeat(1_000), &"x".repeat(64)),
        ] {
            assert_eq!(ClientName::new(name, &[]).name(), expected, "{name:?}");
        }
        let client = ClientName::new("", &[0, 0xab, 0]);
        assert_eq!((client.serial(), client.serial_text().as_str()), (&[0xab, 0][..], "AB00"));
        assert_eq!(ClientName::new("", &[7; 99]).serial().len(), SERIAL_BYTES);
        assert_eq!(ClientName::new("", &[]).serial_text(), "00");
    }

    #[test]
    fn extended_key_usage_is_detected() {
        let usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        assert!(read(|params| params.extended_key_usages = usages).has_purpose);
        let without_usage = read(|_| {});
        assert!(!without_usage.has_purpose && !without_usage.is_node);
        let node = ClientCertificate::read(&Root::new().forge(|_| {})).unwrap();
        assert!(node.has_purpose && node.is_node);
    }
}
