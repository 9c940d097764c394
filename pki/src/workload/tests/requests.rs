//! Generated keys, and requests from other programs.

use rcgen::{CertificateParams, DnType, SanType};

use super::*;
use crate::pem;
use crate::tests::fixture;

macro_rules! vector {
    ($name:literal) => {
        include_str!(concat!("../../../vectors/", $name, ".pem"))
    };
}

fn requested_names(common_name: &str, names: Vec<SanType>) -> Result<Vec<Name>, CsrError> {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.subject_alt_names = names;
    Csr::parse(params.serialize_request(&fixture::new_key()).unwrap().der()).unwrap().names()
}

fn dns(name: &str) -> SanType {
    SanType::DnsName(name.try_into().unwrap())
}

#[test]
fn generated_keys_match_only_their_own_certificates() {
    let signer = new_signer();
    for kind in [KeyType::P256, KeyType::P384, KeyType::Ed25519] {
        let [new, other] = [kind; 2].map(|kind| NewKey::generate(kind, random()).unwrap());
        let csr = Csr::parse(new.csr.as_bytes()).unwrap();
        assert_eq!((&csr.key, csr.names()), (&new.public, Ok(Vec::new())), "{kind:?}");
        let leaf = signer.issue_leaf(&plan("a"), &csr.key).unwrap().pem;
        assert!(key_matches(&new.key.expose_pem(), &leaf, random()), "{kind:?}");
        assert!(!key_matches(&other.key.expose_pem(), &leaf, random()), "{kind:?}");
    }
}

#[test]
fn weak_keys_and_ambiguous_requests_are_refused() {
    let plain = vector!("plain");
    let with_description =
        format!("Subject: a\n\n{plain}\n").replace("CERTIFICATE", "NEW CERTIFICATE");
    let bytes = CSR_BYTES_MAX + 1;
    for (text, expected) in [
        (vector!("sha384"), None),
        (vector!("p384-sha256"), None),
        (vector!("ed25519"), None),
        (vector!("rsa2048"), None),
        (&with_description.replace('\n', "\r\n"), None),
        (vector!("rsa1024"), Some(CsrError::Key)),
        (vector!("secp256k1"), Some(CsrError::Key)),
        (vector!("compressed"), Some(CsrError::Key)),
        (vector!("explicit"), Some(CsrError::Key)),
        (vector!("sha1"), Some(CsrError::Algorithm)),
        ("", Some(CsrError::Malformed)),
        (&plain.repeat(2), Some(CsrError::Malformed)),
        (&format!("{plain:bytes$}"), Some(CsrError::TooLarge { bytes })),
    ] {
        assert_eq!(Csr::parse(text.as_bytes()).err(), expected, "{text}");
    }
}

#[test]
fn altered_or_extended_requests_are_refused() {
    for text in [vector!("plain"), vector!("ed25519"), vector!("rsa2048")] {
        let der = pem::decode_blocks(text, request::LABEL).unwrap().remove(0);
        Csr::parse(&der).unwrap();
        assert_eq!(Csr::parse(&[&der[..], &[0]].concat()), Err(CsrError::Malformed));
        for position in 0..der.len() {
            let mut altered = der.clone();
            altered[position] ^= 1;
            assert_eq!(Csr::parse(&altered).ok(), None, "byte {position} of {text}");
        }
    }
}

#[test]
fn requested_names_are_never_dropped_or_repaired() {
    let ip = |text: &str| SanType::IpAddress(text.parse().unwrap());
    let names = requested_names("B.example", vec![dns("a"), dns("b.example."), ip("10.0.0.1")]);
    assert_eq!(names.unwrap(), plan("b.example a 10.0.0.1").names);
    assert_eq!(requested_names("My Server", Vec::new()), Err(CsrError::CommonName));
    for (name, expected) in [
        (dns("10.0.0.1"), CsrError::Name(NameError::Numeric)),
        (dns("bank\0.a"), CsrError::Name(NameError::Character)),
        (ip("::ffff:10.0.0.1"), CsrError::Name(NameError::Mapped)),
        (SanType::URI("spiffe://td/a".try_into().unwrap()), CsrError::NameType),
        (SanType::Rfc822Name("a@b".try_into().unwrap()), CsrError::NameType),
    ] {
        assert_eq!(requested_names("a", vec![name]), Err(expected));
    }
    let max_names: Vec<_> = (0..NAMES_MAX).map(|number| dns(&format!("n{number}"))).collect();
    assert_eq!(requested_names("n0", max_names.clone()).unwrap().len(), NAMES_MAX);
    assert_eq!(requested_names("a", max_names), Err(CsrError::TooManyNames));
}

#[test]
fn requested_subject_and_extensions_are_ignored() {
    let csr = Csr::parse(vector!("greedy").as_bytes()).unwrap();
    let leaf = parse_certificate(&new_signer().issue_leaf(&plan("a"), &csr.key).unwrap().pem);
    assert!(!leaf.is_ca() && leaf.subject().iter().count() == 0);
    assert_eq!(leaf.key_usage().unwrap().unwrap().value.to_string(), "Digital Signature");
    assert_eq!(leaf.subject_alternative_name().unwrap().unwrap().value.general_names.len(), 1);
}
