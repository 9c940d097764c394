//! Certificates of clients: people and programs on other machines, whose CA is the operator's own. Who signed them is for
//! the TLS library to verify; here stands what they say.

use std::net::IpAddr;

use data_encoding::HEXUPPER;
use ring::digest;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer;

use crate::identity::Claim;
use crate::profile::SERIAL_BYTES;
use crate::public::KeyDigest;

/// Letters of a name that are kept: as many as a common name may have.
pub const NAME_LETTERS_MAX: usize = 64;

/// Whom a certificate names: to be shown and written down. Another CA chose the text, and it gives no right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    name: String,
    serial: Vec<u8>,
}

impl Holder {
    /// Takes a name without what breaks a line, drives a terminal or turns the direction of text, and a serial number.
    pub fn new(name: &str, serial: &[u8]) -> Self {
        let name = name.chars().filter(|letter| is_shown(*letter)).take(NAME_LETTERS_MAX);
        let serial = serial.iter().copied().skip_while(|byte| *byte == 0).take(SERIAL_BYTES);
        let mut serial: Vec<u8> = serial.collect();
        if serial.is_empty() {
            serial.push(0);
        }
        Self { name: name.collect::<String>().trim().to_owned(), serial }
    }

    /// May be empty: a certificate needs no name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Its bytes without leading zeros, one at least.
    pub fn serial(&self) -> &[u8] {
        &self.serial
    }

    /// The serial number as `openssl x509 -serial` has it.
    pub fn serial_text(&self) -> String {
        HEXUPPER.encode(&self.serial)
    }
}

/// Whether a letter is seen, and does no more: control characters do, and what changes the direction of text.
pub fn is_shown(letter: char) -> bool {
    !letter.is_control()
        && !matches!(letter, '\u{ad}' | '\u{61c}' | '\u{feff}' | '\u{200b}'..='\u{200f}')
        && !matches!(letter, '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}')
        && !matches!(letter, '\u{fff9}'..='\u{fffb}' | '\u{e0000}'..='\u{e007f}')
}

/// What a client's certificate says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    pub holder: Holder,
    pub key: KeyDigest,
    /// The last second of its time, since 1970.
    pub not_after_secs: u64,
    /// Whether it says what it is for. One that does not could be a server's.
    pub has_purpose: bool,
    /// Whether it is the certificate of a node of some cluster.
    pub is_of_node: bool,
}

impl ClientCertificate {
    /// Reads one in DER. Nothing if it does not read.
    pub fn read(der: &[u8]) -> Option<Self> {
        let (_, parsed) = X509Certificate::from_der(der).ok()?;
        let key = digest::digest(&digest::SHA256, parsed.public_key().raw);
        let not_after_secs = parsed.validity().not_after.timestamp();
        Some(Self {
            holder: Holder::new(&name_of(&parsed), parsed.raw_serial()),
            key: KeyDigest::from_bytes(key.as_ref().try_into().ok()?),
            not_after_secs: u64::try_from(not_after_secs).unwrap_or(0),
            has_purpose: parsed.extended_key_usage().ok()?.is_some(),
            is_of_node: Claim::of(der).is_ok(),
        })
    }
}

/// The common name, or else the first alternative one.
fn name_of(certificate: &X509Certificate<'_>) -> String {
    let common = certificate.subject().iter_common_name().find_map(|name| name.as_str().ok());
    if let Some(common) = common.filter(|name| !name.trim().is_empty()) {
        return common.to_owned();
    }
    let others = certificate.subject_alternative_name().ok().flatten();
    let mut others = others.iter().flat_map(|names| &names.value.general_names);
    others.find_map(text_of).unwrap_or_default()
}

fn text_of(name: &GeneralName<'_>) -> Option<String> {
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
        let key = KeyPair::generate().unwrap();
        ClientCertificate::read(params.self_signed(&key).unwrap().der()).unwrap()
    }

    fn named(params: &mut CertificateParams, common: Option<&str>, others: Vec<SanType>) {
        params.subject_alt_names = others;
        if let Some(common) = common {
            params.distinguished_name.push(DnType::CommonName, common);
        }
    }

    #[test]
    fn a_holder_is_called_by_the_common_name_or_the_first_other_one() {
        let dns = || SanType::DnsName("laptop.example".try_into().unwrap());
        let ip = || SanType::IpAddress("10.0.0.7".parse().unwrap());
        for (common, others, expected) in [
            (Some("laptop"), vec![dns()], "laptop"),
            (None, vec![dns(), ip()], "laptop.example"),
            (Some(" "), vec![ip()], "10.0.0.7"),
            (None, vec![], ""),
        ] {
            let holder = read(|params| named(params, common, others)).holder;
            let found = (holder.name(), holder.serial_text());
            assert_eq!(found, (expected, "4A3F".to_owned()), "{common:?}");
        }
    }

    #[test]
    fn a_name_breaks_no_line_and_turns_no_text() {
        for (name, expected) in [
            ("a\nb\u{1b}[31m\r\0c", "ab[31mc"),
            ("x\u{202e}toor\u{2066}\u{200b}", "xtoor"),
            (" \u{2028} ", ""),
            ("J\u{f6}rg", "J\u{f6}rg"),
            (&"x".repeat(1_000), &"x".repeat(64)),
        ] {
            assert_eq!(Holder::new(name, &[]).name(), expected, "{name:?}");
        }
        let holder = Holder::new("", &[0, 0xab, 0]);
        assert_eq!((holder.serial(), holder.serial_text().as_str()), (&[0xab, 0][..], "AB00"));
        assert_eq!(Holder::new("", &[7; 99]).serial().len(), SERIAL_BYTES);
        assert_eq!(Holder::new("", &[]).serial_text(), "00");
    }

    #[test]
    fn what_a_certificate_is_for_is_known_if_it_says_so() {
        let client = vec![ExtendedKeyUsagePurpose::ClientAuth];
        assert!(read(|params| params.extended_key_usages = client).has_purpose);
        let silent = read(|_| {});
        assert!(!silent.has_purpose && !silent.is_of_node);
        let node = ClientCertificate::read(&Root::new().forge(|_| {})).unwrap();
        assert!(node.has_purpose && node.is_of_node);
    }
}
