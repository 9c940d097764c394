//! Tests with roots that each have one defect. They are generated with rcgen where possible, and
//! otherwise with OpenSSL (see `vectors/`).

use super::*;
use crate::crl::{CrlPlan, issue_crl};
use crate::cross::{CrossPlan, cross_sign};
use crate::identity::{IdentityError, verify_chain};
use crate::tests::fixture::{DAY, HOUR, NOW, ROOT_END, Root, new_key, plan};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    GeneralSubtree, IsCa, KeyUsagePurpose, NameConstraints,
};
use ring::rand::SystemRandom;

type Change = fn(&mut CertificateParams);

fn params() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, "elsewhere");
    params.distinguished_name.push(DnType::CommonName, "root");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    crate::profile::set_serial_and_validity(&mut params, [9; SERIAL_BYTES], NOW - HOUR, ROOT_END);
    params
}

/// Generates a root with `change` applied, and returns its certificate and key as PEM.
fn generate_root(change: Change) -> (String, String) {
    let mut params = params();
    change(&mut params);
    let document = KeyDocument::generate(&SystemRandom::new()).unwrap();
    let random = SystemRandom::new();
    let key = SigningKey::parse(document.expose(), &random).unwrap();
    let body = crate::tests::fixture::to_pem(document.expose());
    let key_pem = body.replace("CERTIFICATE", "PRIVATE KEY");
    (params.self_signed(&key).unwrap().pem(), key_pem)
}

fn import_error(
    certificate_pem: &str,
    key_pem: Option<&str>,
    current: &Root,
    now_secs: u64,
) -> String {
    let request = ImportRequest { certificate_pem, key_pem, current_pem: &current.pem, now_secs };
    match import(&request, &SystemRandom::new()) {
        Ok(_) => String::new(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn valid_root_is_accepted_with_or_without_key() {
    let (root, key) = generate_root(|_| {});
    let current = Root::new();
    let import_with = |key_pem| {
        let certificate_pem = root.as_str();
        let current_pem = current.pem.as_str();
        let request = ImportRequest { certificate_pem, key_pem, current_pem, now_secs: NOW };
        import(&request, &SystemRandom::new()).unwrap()
    };
    assert!(import_with(None).is_none());
    let document = import_with(Some(&key)).expect("a key was supplied");
    let random = SystemRandom::new();
    let signing_key = SigningKey::parse(document.expose(), &random).unwrap();
    let der = single_der(&root).unwrap();
    assert_eq!(Certificate::read(&der).unwrap().key, signing_key.authority_key());
}

// Covers case C62 in docs/attacks.md.
#[test]
fn each_root_defect_has_a_specific_error() {
    let current = Root::new();
    let rows: [(&str, Change); 9] = [
        ("not marked as a CA", |params| params.is_ca = IsCa::ExplicitNoCa),
        ("not marked as a CA", |params| params.is_ca = IsCa::NoCa),
        ("path length constraint of 0", |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        }),
        ("cannot sign other certificates", |params| {
            params.key_usages = vec![KeyUsagePurpose::CrlSign];
        }),
        ("cannot sign other certificates", |params| params.key_usages.clear()),
        ("has name constraints", |params| {
            let permitted_subtrees = vec![GeneralSubtree::DnsName("internal".to_owned())];
            let excluded_subtrees = Vec::new();
            params.name_constraints =
                Some(NameConstraints { permitted_subtrees, excluded_subtrees });
        }),
        ("unknown critical extension: 1.2.3.4", |params| {
            let mut extension = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
            extension.set_criticality(true);
            params.custom_extensions.push(extension);
        }),
        ("no subject", |params| params.distinguished_name = DistinguishedName::new()),
        ("expires too soon: 31535999 s", |params| {
            let expiry_secs = NOW + ROOT_LEFT_MIN_SECS - 1;
            crate::profile::set_serial_and_validity(params, [9; SERIAL_BYTES], NOW, expiry_secs);
        }),
    ];
    for (text, change) in rows {
        let message = import_error(&generate_root(change).0, None, &current, NOW);
        assert!(message.contains(text), "{text}: {message:?}");
    }
    let (root, key) = generate_root(|_| {});
    let two_roots = [root.as_str(), &root].concat();
    let other_key = generate_root(|_| {}).1;
    let sec1 = key.replace("PRIVATE", "EC PRIVATE");
    let existing = Root::with_generation(2, NOW);
    let twin = existing.forged_twin();
    for (text, certificate, key, current, now_secs) in [
        ("not valid PEM", "", None, &current, NOW),
        ("multiple certificates", two_roots.as_str(), None, &current, NOW),
        ("expired 1 s ago", &root, None, &current, ROOT_END + 1),
        ("not valid for another 1 s", &root, None, &current, NOW - HOUR - 1),
        ("expires too soon", &root, None, &current, ROOT_END - 364 * DAY),
        ("must be a single unencrypted PKCS #8 key", &root, Some(sec1.as_str()), &current, NOW),
        ("must be a single unencrypted PKCS #8 key", &root, Some("no key"), &current, NOW),
        ("certificate key mismatch", &root, Some(&other_key), &current, NOW),
        ("identical key", &existing.pem, None, &existing, NOW),
        ("same subject as the current root CA", &twin, None, &existing, NOW),
    ] {
        let message = import_error(certificate, key, current, now_secs);
        assert!(message.contains(text), "{text}: {message:?}");
    }
    let other_key = new_key();
    let intermediate = current.sign(&params(), &other_key);
    let message =
        import_error(&crate::tests::fixture::to_pem(&intermediate), None, &Root::new(), NOW);
    assert_eq!(message, "the desired CA certificate is not self-signed");
}

#[test]
fn openssl_root_is_accepted() {
    let root = include_str!("../../vectors/root-openssl.pem");
    let other = Root::new();
    assert_eq!(import_error(root, None, &other, NOW), "");
}

/// Roots and keys generated by OpenSSL.
const OTHERS: [(&str, &str); 2] = [
    (
        include_str!("../../vectors/authority-p384.pem"),
        include_str!("../../vectors/authority-p384-key.pem"),
    ),
    (
        include_str!("../../vectors/authority-rsa.pem"),
        include_str!("../../vectors/authority-rsa-key.pem"),
    ),
];

#[test]
fn p384_and_rsa_roots_can_issue_and_cross_sign() {
    let current = Root::new();
    let random = SystemRandom::new();
    for (pem, key_pem) in OTHERS {
        let certificate_pem = pem;
        let current_pem = current.pem.as_str();
        let request =
            ImportRequest { certificate_pem, key_pem: Some(key_pem), current_pem, now_secs: NOW };
        let document = import(&request, &random).unwrap().expect("a key was supplied");
        let key = SigningKey::parse(document.expose(), &random).unwrap();
        let node = new_key().public_key();
        let leaf = leaf::issue_leaf(&plan(Role::Worker), &node, pem, &key).unwrap();
        let leaf = single_der(&leaf).unwrap();
        assert_eq!(verify_chain(&[&leaf], pem, NOW).unwrap().key, node.digest());
        let unknown = verify_chain(&[&leaf], current_pem, NOW);
        assert_eq!(unknown, Err(IdentityError::UnknownIssuer));
        // A peer that trusts only the old root accepts the new one through a cross certificate, and
        // vice versa.
        let link = |subject_pem, issuer_pem, key: &SigningKey<'_>| {
            let serial = [5; SERIAL_BYTES];
            let plan = CrossPlan { subject_pem, issuer_pem, now_secs: NOW, serial };
            single_der(&cross_sign(&plan, key).unwrap()).unwrap()
        };
        let forward_link = link(pem, current_pem, &current.key);
        verify_chain(&[&leaf, &forward_link], current_pem, NOW).unwrap();
        let old_leaf = current.leaf(&plan(Role::Worker), &node);
        let backward_link = link(current_pem, pem, &key);
        verify_chain(&[&old_leaf, &backward_link], pem, NOW).unwrap();
        issue_crl(&CrlPlan { now_secs: NOW, number: 1, revoked: &[] }, pem, &key).unwrap();
    }
}

#[test]
fn changing_any_byte_invalidates_p384_and_rsa_roots() {
    let current = Root::new();
    for (pem, _) in OTHERS {
        let der = single_der(pem).unwrap();
        for index in 0..der.len() {
            let mut changed = der.clone();
            changed[index] ^= 1;
            let pem = crate::tests::fixture::to_pem(&changed);
            assert_ne!(import_error(&pem, None, &current, NOW), "", "byte {index}");
        }
    }
}

// Covers case C62 in docs/attacks.md.
#[test]
fn unsupported_root_formats_have_specific_errors() {
    let current = Root::new();
    for (text, pem) in [
        ("uses X.509 version 1", include_str!("../../vectors/root-version-1.pem")),
        ("signed with MD5", include_str!("../../vectors/root-md5.pem")),
        ("signed with SHA-1", include_str!("../../vectors/root-sha1.pem")),
        ("a 1024-bit RSA key", include_str!("../../vectors/root-rsa-1024.pem")),
        ("an unsupported key type (1.3.101.112)", include_str!("../../vectors/root-ed25519.pem")),
        ("multi-valued RDN", include_str!("../../vectors/root-multi-valued.pem")),
        (
            "duplicate attribute in its subject",
            include_str!("../../vectors/root-repeated-name.pem"),
        ),
    ] {
        let message = import_error(pem, None, &current, NOW);
        assert!(message.contains(text), "{text}: {message:?}");
    }
}

#[test]
fn changing_any_byte_invalidates_the_root() {
    let current = Root::new();
    let (root, _) = generate_root(|_| {});
    let der = single_der(&root).unwrap();
    for index in 0..der.len() {
        let mut changed = der.clone();
        changed[index] ^= 1;
        let pem = crate::tests::fixture::to_pem(&changed);
        assert_ne!(import_error(&pem, None, &current, NOW), "", "byte {index}");
    }
}
