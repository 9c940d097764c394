//! Tests of certificate verification, with one defect at a time.

use super::*;
use crate::cross;
use crate::leaf::{self, LeafPlan};
use crate::public::PublicKeyError;
use crate::tests::fixture::{
    self, CLUSTER, DAY, HOUR, NODE, NOW, ROOT_END, ROOT_START, Root, new_key, plan,
};
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType, DnValue,
    ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, KeyPair, KeyUsagePurpose, NameConstraints,
    SanType,
};

type Change = fn(&mut CertificateParams);

/// Issues a certificate with `change` applied, and verifies it at the root's creation time.
fn verify_with(root: &Root, change: Change) -> Result<Claim, IdentityError> {
    verify_chain(&[&root.forge(change)], &root.pem, NOW)
}

#[track_caller]
fn assert_verification(rows: &[(&str, Change, Result<(), IdentityError>)]) {
    let root = Root::new();
    for (name, change, expected) in rows {
        assert_eq!(verify_with(&root, *change).map(|_| ()), *expected, "{name}");
    }
}

fn add_unit(params: &mut CertificateParams, unit: &str) {
    // Use the raw OID, because the named type would replace the existing OU.
    params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 11]), unit);
}

fn set_common_name(params: &mut CertificateParams, name: impl Into<DnValue>) {
    params.distinguished_name.push(DnType::CommonName, name);
}

fn set_uri(params: &mut CertificateParams, uri: &str) {
    params.subject_alt_names.retain(|name| !matches!(name, SanType::URI(_)));
    params.subject_alt_names.push(SanType::URI(uri.try_into().unwrap()));
}

fn add_dns_name(params: &mut CertificateParams, name: &str) {
    params.subject_alt_names.push(SanType::DnsName(name.try_into().unwrap()));
}

// Covers cases C31, C32 in docs/attacks.md.
#[test]
fn subject_requires_each_attribute_exactly_once() {
    let bad_subject = Err(IdentityError::Subject);
    assert_verification(&[
        ("nothing", |_| {}, Ok(())),
        ("two units", |params| add_unit(params, "swarm-manager"), bad_subject),
        (
            "other unit",
            |params| {
                params.distinguished_name.push(DnType::OrganizationalUnitName, "swarm-admin");
            },
            Err(IdentityError::Role),
        ),
        (
            "uppercase unit",
            |params| {
                params.distinguished_name.push(DnType::OrganizationalUnitName, "SWARM-MANAGER");
            },
            Err(IdentityError::Role),
        ),
        (
            "no unit",
            |params| {
                params.distinguished_name.remove(DnType::OrganizationalUnitName);
            },
            bad_subject,
        ),
        (
            "two names",
            |params| {
                params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "n");
            },
            bad_subject,
        ),
        (
            "two organizations",
            |params| {
                params.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 10]), "c");
            },
            bad_subject,
        ),
        (
            "a country",
            |params| {
                params.distinguished_name.push(DnType::CountryName, "XX");
            },
            bad_subject,
        ),
        ("empty", |params| params.distinguished_name = DistinguishedName::new(), bad_subject),
    ]);
}

// Covers cases C14, C31, C32 in docs/attacks.md.
#[test]
fn subject_ids_must_be_lowercase_alphanumeric() {
    let bad_subject = Err(IdentityError::Subject);
    let bad_id = Err(IdentityError::Id);
    assert_verification(&[
        ("trailing space", |params| set_common_name(params, "n0de56789abcdefghijklmnop "), bad_id),
        ("capitals", |params| set_common_name(params, "N0DE56789ABCDEFGHIJKLMNOP"), bad_id),
        (
            "lookalike character",
            |params| set_common_name(params, "n0de56789abcdefghijklmn\u{43e}p"),
            bad_id,
        ),
        ("nul", |params| set_common_name(params, "n0de56789abcdefghijklmnop\0"), bad_id),
        ("long", |params| set_common_name(params, "n".repeat(64)), bad_id),
        ("none", |params| set_common_name(params, ""), bad_id),
        (
            "BMPString encoding",
            |params| {
                set_common_name(params, DnValue::BmpString(NODE.try_into().unwrap()));
            },
            bad_subject,
        ),
        (
            "TeletexString encoding",
            |params| {
                set_common_name(params, DnValue::TeletexString(NODE.try_into().unwrap()));
            },
            bad_subject,
        ),
        (
            "printable",
            |params| {
                set_common_name(params, DnValue::PrintableString(NODE.try_into().unwrap()));
            },
            Ok(()),
        ),
    ]);
}

// Covers cases C31, C32 in docs/attacks.md.
#[test]
fn alternative_names_must_match_the_subject() {
    let bad_names = Err(IdentityError::Names);
    let id = format!("spiffe://{CLUSTER}.coffer.internal/node/{NODE}");
    let root = Root::new();
    for bad_uri in [
        id.replace("node/", "node//"),
        id.replace("node/", "x/../node/"),
        id.replace("/node/", "%2fnode/"),
        id.replace("internal", "INTERNAL"),
        id.replace(".internal", ".internal:443"),
        id.replace(NODE, "another"),
        format!("{id}?"),
        format!("{id}/{}", "x".repeat(2_048 - id.len())),
    ] {
        let leaf = root.forge(|params| set_uri(params, &bad_uri));
        assert_eq!(verify_chain(&[&leaf], &root.pem, NOW).map(|_| ()), bad_names, "{bad_uri}");
    }
    assert_verification(&[
        (
            "extra URI",
            |params| {
                params.subject_alt_names.push(SanType::URI("spiffe://a/b".try_into().unwrap()));
            },
            bad_names,
        ),
        (
            "duplicate URI",
            |params| {
                let duplicate = params.subject_alt_names.last().unwrap().clone();
                params.subject_alt_names.push(duplicate);
            },
            bad_names,
        ),
        (
            "no URI",
            |params| {
                params.subject_alt_names.pop();
            },
            Ok(()),
        ),
        ("another node's DNS name", |params| add_dns_name(params, "another"), bad_names),
        ("the other role's DNS name", |params| add_dns_name(params, "swarm-worker"), bad_names),
        (
            "IP address",
            |params| {
                params.subject_alt_names.push(SanType::IpAddress([127, 0, 0, 1].into()));
            },
            bad_names,
        ),
        (
            "missing role name",
            |params| {
                params.subject_alt_names.remove(0);
            },
            bad_names,
        ),
        ("none", |params| params.subject_alt_names.clear(), bad_names),
        (
            "worker with the CA name",
            |params| {
                params.distinguished_name.push(DnType::OrganizationalUnitName, "swarm-worker");
                params.subject_alt_names.remove(0);
                add_dns_name(params, "swarm-worker");
            },
            bad_names,
        ),
    ]);
}

// Covers case C34 in docs/attacks.md.
#[test]
fn key_usages_must_match_the_node_profile() {
    use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};
    let bad_purpose = Err(IdentityError::Purpose);
    let bad_usage = Err(IdentityError::KeyUsage);
    let bad_constraints = Err(IdentityError::Authority);
    assert_verification(&[
        ("server only", |params| params.extended_key_usages = vec![ServerAuth], bad_purpose),
        ("client only", |params| params.extended_key_usages = vec![ClientAuth], bad_purpose),
        ("any", |params| params.extended_key_usages = vec![Any], bad_purpose),
        ("none", |params| params.extended_key_usages.clear(), bad_purpose),
        ("no usage", |params| params.key_usages.clear(), bad_usage),
        (
            "other usage",
            |params| params.key_usages = vec![KeyUsagePurpose::KeyAgreement],
            bad_usage,
        ),
        (
            "certificate signing",
            |params| params.key_usages.push(KeyUsagePurpose::KeyCertSign),
            bad_usage,
        ),
        (
            "key encipherment, as in Swarm",
            |params| params.key_usages.push(KeyUsagePurpose::KeyEncipherment),
            Ok(()),
        ),
        (
            "authority",
            |params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained),
            bad_constraints,
        ),
        ("no basic constraints", |params| params.is_ca = IsCa::NoCa, bad_constraints),
    ]);
}

#[test]
fn unsupported_critical_and_duplicate_extensions_are_rejected() {
    let refused = Err(IdentityError::Certificate(CertificateError::Extension));
    assert_verification(&[
        (
            "unknown",
            |params| {
                params.custom_extensions =
                    vec![CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0])];
            },
            Ok(()),
        ),
        (
            "unknown, critical",
            |params| {
                let mut unknown = CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]);
                unknown.set_criticality(true);
                params.custom_extensions = vec![unknown];
            },
            refused,
        ),
        (
            "name constraints",
            |params| {
                let permitted_subtrees = vec![GeneralSubtree::DnsName(NODE.to_owned())];
                params.name_constraints =
                    Some(NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
            },
            refused,
        ),
        (
            "duplicate key usage",
            |params| {
                params.custom_extensions =
                    vec![CustomExtension::from_oid_content(&[2, 5, 29, 15], vec![3, 2, 7, 0x80])];
            },
            Err(IdentityError::KeyUsage),
        ),
        (
            "duplicate basic constraints",
            |params| {
                params.custom_extensions =
                    vec![CustomExtension::from_oid_content(&[2, 5, 29, 19], vec![0x30, 0])];
            },
            Err(IdentityError::Authority),
        ),
        (
            "duplicate extended key usage",
            |params| {
                params.custom_extensions =
                    vec![CustomExtension::from_oid_content(&[2, 5, 29, 37], vec![0x30, 0])];
            },
            Err(IdentityError::Purpose),
        ),
    ]);
}

#[test]
fn unsupported_key_types_are_rejected() {
    let root = Root::new();
    for algorithm in [&rcgen::PKCS_ECDSA_P384_SHA384, &rcgen::PKCS_ED25519] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let public_key = new_key().public_key();
        let params = leaf::params(&plan(Role::Worker), &public_key, NOW + DAY).unwrap();
        let der = root.sign(&params, &key);
        let expected = IdentityError::Certificate(CertificateError::Key(PublicKeyError));
        assert_eq!(verify_chain(&[&der], &root.pem, NOW), Err(expected), "{algorithm:?}");
    }
}

// Covers case C16 in docs/attacks.md.
#[test]
fn invalid_serial_numbers_are_rejected() {
    let root = Root::new();
    let refused = Err(IdentityError::Certificate(CertificateError::Serial));
    for (serial, expected) in [
        (vec![1], Ok(())),
        (vec![0], refused),
        (vec![0x7f; 20], Ok(())),
        (vec![0xff; 20], refused),
        (vec![0x7f; 21], refused),
    ] {
        let leaf = root.forge(|params| {
            params.serial_number = Some(rcgen::SerialNumber::from_slice(&serial));
        });
        assert_eq!(verify_chain(&[&leaf], &root.pem, NOW).map(|_| ()), expected, "{serial:02x?}");
    }
}

// Covers cases C22, C23, C28 in docs/attacks.md.
#[test]
fn validity_period_is_inclusive() {
    let root = Root::new();
    let start = NOW + 10 * DAY;
    let plan = LeafPlan { now_secs: start, ..plan(Role::Worker) };
    let leaf = root.leaf(&plan, &new_key().public_key());
    for (now, expected) in [
        (start, Ok(())),
        (start - HOUR, Ok(())),
        (start - HOUR - 1, Err(IdentityError::NotYetValid { secs: 1 })),
        (start - HOUR - 90, Err(IdentityError::NotYetValid { secs: 90 })),
        (start + DAY, Ok(())),
        (start + DAY + 1, Err(IdentityError::Expired { secs: 1 })),
        (ROOT_END, Err(IdentityError::Expired { secs: ROOT_END - start - DAY })),
        (ROOT_END + 1, Err(IdentityError::RootExpired { secs: 1 })),
        (u64::MAX, Err(IdentityError::RootExpired { secs: u64::MAX - ROOT_END })),
        (ROOT_START - 1, Err(IdentityError::RootNotYetValid { secs: 1 })),
        (0, Err(IdentityError::RootNotYetValid { secs: ROOT_START })),
    ] {
        assert_eq!(verify_chain(&[&leaf], &root.pem, now).map(|_| ()), expected, "at {now}");
    }
    // We never issue a certificate that outlives its root, but one that does must expire with the
    // root.
    let long_lived = root.forge(|params| params.not_after = rcgen::date_time_ymd(2099, 1, 1));
    assert_eq!(verify_chain(&[&long_lived], &root.pem, ROOT_END).map(|_| ()), Ok(()));
    let result = verify_chain(&[&long_lived], &root.pem, ROOT_END + 1);
    assert_eq!(result, Err(IdentityError::RootExpired { secs: 1 }));
}

// Covers cases C29, C30 in docs/attacks.md.
#[test]
fn certificate_must_be_signed_by_a_trusted_root() {
    let root = Root::new();
    let other = Root::new();
    let key = new_key();
    let leaf = root.leaf(&plan(Role::Manager), &key.public_key());
    let bundle = [other.pem.as_str(), &root.pem].concat();
    assert_eq!(verify_chain(&[&leaf], &bundle, NOW), verify_chain(&[&leaf], &root.pem, NOW));
    // Another cluster's root is not accepted, even with the same cluster ID.
    assert_eq!(verify_chain(&[&leaf], &other.pem, NOW), Err(IdentityError::UnknownIssuer));

    // Sign with a different key under the root's exact name.
    let public_key = new_key().public_key();
    let params = leaf::params(&plan(Role::Manager), &public_key, NOW + DAY).unwrap();
    let impostor = Root { pem: root.pem.clone(), key: new_key() };
    let forged = impostor.sign(&params, &public_key);
    assert_eq!(verify_chain(&[&forged], &root.pem, NOW), Err(IdentityError::Signature));
    // If two roots have the same name, verification finds the one that signed the certificate.
    let twin = fixture::to_pem(&twin_of(&root, &impostor));
    let twins = [twin.as_str(), &root.pem].concat();
    assert!(verify_chain(&[&leaf], &twins, NOW).is_ok(), "signed by the second root");
    assert!(verify_chain(&[&forged], &twins, NOW).is_ok(), "signed by the first root");

    // A manager's key cannot act as a CA, even if its certificate is in the chain.
    let fake_ca = Root { pem: fixture::to_pem(&leaf), key };
    let grandchild = fake_ca.sign(&params, &public_key);
    let chain = [grandchild.as_slice(), &leaf];
    assert_eq!(verify_chain(&chain, &root.pem, NOW), Err(IdentityError::UnknownIssuer));
    let self_signed = params.self_signed(&new_key()).unwrap();
    assert_eq!(
        verify_chain(&[self_signed.der()], &root.pem, NOW),
        Err(IdentityError::UnknownIssuer)
    );
}

/// Returns a root certificate with the name of `root` and the key of `impostor`.
fn twin_of(root: &Root, impostor: &Root) -> Vec<u8> {
    let key = impostor.key.public_key();
    let mut params = leaf::params(&plan(Role::Manager), &key, ROOT_END).unwrap();
    let der = fixture::single_der(&root.pem);
    let certificate = Certificate::read(&der).unwrap();
    let texts = certificate.parsed.subject().iter_attributes().map(|part| part.as_str().unwrap());
    let texts: Vec<&str> = texts.collect();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, texts[0]);
    set_common_name(&mut params, texts[1]);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    impostor.sign(&params, &key)
}

// Covers cases C29, C30 in docs/attacks.md.
#[test]
fn claim_reports_a_foreign_cluster_id() {
    let root = Root::new();
    let plan = LeafPlan { cluster: "another", ..plan(Role::Worker) };
    let leaf = root.leaf(&plan, &new_key().public_key());
    assert_eq!(verify_chain(&[&leaf], &root.pem, NOW).unwrap().cluster, "another");
}

#[test]
fn roots_must_be_ca_certificates() {
    let root = Root::new();
    let leaf = root.leaf(&plan(Role::Worker), &new_key().public_key());
    let refused = Err(IdentityError::Root(CertificateError::NotCa));
    let changes: [(&str, Change); 4] = [
        ("a leaf", |_| {}),
        ("no key usage", |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.key_usages.clear();
        }),
        ("other key usage", |params| {
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        }),
        ("key usage only", |params| params.key_usages.push(KeyUsagePurpose::KeyCertSign)),
    ];
    for (name, change) in changes {
        let non_ca = fixture::to_pem(&root.forge(change));
        let bundle = [root.pem.as_str(), &non_ca].concat();
        assert_eq!(verify_chain(&[&leaf], &bundle, NOW), refused, "{name}");
    }
    let too_many = Err(IdentityError::RootCount { count: 4 });
    assert_eq!(verify_chain(&[&leaf], &root.pem.repeat(4), NOW), too_many);
    assert!(verify_chain(&[&leaf], &root.pem.repeat(3), NOW).is_ok(), "three roots");
    assert_eq!(verify_chain(&[&leaf], "", NOW), Err(IdentityError::RootPem(PemError::Empty)));
}

/// Each root is cross-signed by its predecessor.
// Covers case C54 in docs/attacks.md.
#[test]
fn cross_certificates_bridge_missed_rotations() {
    let roots: [Root; 3] = [1, 2, 3].map(|generation| Root::with_generation(generation, NOW));
    let [first, second, third] = &roots;
    let leaf = third.leaf(&plan(Role::Manager), &new_key().public_key());
    let third_link = third.cross_signed_by(second, NOW);
    let second_link = second.cross_signed_by(first, NOW);
    let verify_with =
        |chain: &[&[u8]], root: &Root| verify_chain(chain, &root.pem, NOW).map(|_| ());
    let full_chain: [&[u8]; 3] = [&leaf, &third_link, &second_link];
    for (name, chain, root, expected) in [
        ("its own root", &[leaf.as_slice()][..], third, Ok(())),
        ("one link", &full_chain[..2], second, Ok(())),
        ("two links", &full_chain, first, Ok(())),
        ("in any order", &[&leaf, &second_link, &third_link], first, Ok(())),
        ("with an extra certificate", &[&leaf, &leaf, &third_link, &second_link], first, Ok(())),
        ("a link is missing", &full_chain[..2], first, Err(IdentityError::UnknownIssuer)),
        ("no link", &full_chain[..1], second, Err(IdentityError::UnknownIssuer)),
    ] {
        assert_eq!(verify_with(chain, root), expected, "{name}");
    }
    // A cycle of cross-signed roots does not establish trust.
    let cycle = [
        &leaf[..],
        &third_link,
        &second.cross_signed_by(third, NOW),
        &third.cross_signed_by(second, NOW),
    ];
    assert_eq!(verify_with(&cycle, first), Err(IdentityError::UnknownIssuer));
    let result = verify_chain(&full_chain, &first.pem, ROOT_END + 1);
    assert_eq!(
        result,
        Err(IdentityError::UnknownIssuer),
        "expired cross certificates should be ignored"
    );
}

// Covers case 19 in docs/attacks.md.
#[test]
fn intermediate_must_be_a_ca_and_the_actual_signer() {
    let old = Root::with_generation(1, NOW);
    let new = Root::with_generation(2, NOW);
    let leaf = new.leaf(&plan(Role::Manager), &new_key().public_key());
    let link = new.cross_signed_by(&old, NOW);
    verify_chain(&[&leaf, &link], &old.pem, NOW).unwrap();
    let error_for =
        |chain: &[&[u8]], roots: &str| verify_chain(chain, roots, NOW).map(|_| ()).unwrap_err();
    // Naming the intermediate as the issuer is not enough without its signature.
    let forged = Root { pem: new.pem.clone(), key: new_key() }.forge(|_| {});
    assert_eq!(error_for(&[&forged, &link], &old.pem), IdentityError::UnknownIssuer);
    // Once the rotation window closes and the old root is removed, its certificates are rejected.
    let old_leaf = old.leaf(&plan(Role::Manager), &new_key().public_key());
    assert_eq!(
        error_for(
            &[&old_leaf, &old.cross_signed_by(&Root::with_generation(3, NOW), NOW)],
            &new.pem
        ),
        IdentityError::UnknownIssuer
    );
    // This root has the new root's name but a different key.
    let twin = Root { pem: new.forged_twin(), key: new_key() };
    assert_eq!(error_for(&[&leaf], &twin.pem), IdentityError::Signature);
    let public_key = new.key.public_key();
    let cross_with = |change: Change| {
        let der = fixture::single_der(&new.pem);
        let mut params = cross::params_from_root(&Certificate::read(&der).unwrap()).unwrap();
        change(&mut params);
        old.sign(&params, &public_key)
    };
    verify_chain(&[&leaf, &cross_with(|_| {})], &old.pem, NOW).unwrap();
    let changes: [(&str, Change); 3] = [
        ("not a CA", |params| params.is_ca = IsCa::ExplicitNoCa),
        ("no key usage", |params| params.key_usages.clear()),
        ("other key usage", |params| params.key_usages = vec![KeyUsagePurpose::CrlSign]),
    ];
    for (name, change) in changes {
        assert_eq!(
            error_for(&[&leaf, &cross_with(change)], &old.pem),
            IdentityError::UnknownIssuer,
            "{name}"
        );
    }
    let anchor = [fixture::to_pem(&leaf), old.pem.clone()].concat();
    let no_authority = IdentityError::Root(CertificateError::NotCa);
    assert_eq!(
        error_for(&[&leaf, &link], &anchor),
        no_authority,
        "a leaf must not be a trust anchor"
    );
}

#[test]
fn path_length_and_purpose_of_an_intermediate_are_enforced() {
    let [first, second, third] = [1, 2, 3].map(|generation| Root::with_generation(generation, NOW));
    let leaf = third.leaf(&plan(Role::Manager), &new_key().public_key());
    let third_link = third.cross_signed_by(&second, NOW);

    let changes: [(Change, bool); 3] = [
        (|_| {}, true),
        (|params| params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), false),
        (|params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::CodeSigning], false),
    ];
    for (change, is_valid) in changes {
        let der = fixture::single_der(&second.pem);
        let mut params = cross::params_from_root(&Certificate::read(&der).unwrap()).unwrap();
        change(&mut params);
        let second_link = first.sign(&params, &second.key.public_key());

        let result = verify_chain(&[&leaf, &third_link, &second_link], &first.pem, NOW);
        assert_eq!(result.is_ok(), is_valid, "{params:?}");
    }
}

// Covers case C40 in docs/attacks.md.
#[test]
fn chain_length_and_certificate_size_are_limited() {
    let root = Root::new();
    let leaf = root.leaf(&plan(Role::Worker), &new_key().public_key());
    for (count, is_valid) in [(0, false), (1, true), (4, true), (5, false), (200, false)] {
        let expected = if is_valid { Ok(()) } else { Err(IdentityError::Chain { count }) };
        let chain = vec![leaf.as_slice(); count];
        assert_eq!(verify_chain(&chain, &root.pem, NOW).map(|_| ()), expected, "{count}");
    }
    let malformed = Err(IdentityError::Certificate(CertificateError::Malformed));
    assert_eq!(Claim::from_der(&[&leaf[..], &[0]].concat()), malformed, "trailing byte");
    assert_eq!(Claim::from_der(&[&leaf[..], &leaf].concat()), malformed, "twice");
    for length in 0..leaf.len() {
        assert_eq!(Claim::from_der(&leaf[..length]), malformed, "{length} bytes");
    }
    let bytes = CERTIFICATE_BYTES_MAX + 1;
    let too_large = Err(IdentityError::Certificate(CertificateError::TooLarge { bytes }));
    assert_eq!(Claim::from_der(&vec![0x30; bytes]), too_large);
}

#[test]
fn changing_any_byte_invalidates_the_certificate() {
    let root = Root::new();
    let leaf = root.leaf(&plan(Role::Manager), &new_key().public_key());
    for index in 0..leaf.len() {
        for bit in [1, 0x80] {
            let mut changed = leaf.clone();
            changed[index] ^= bit;
            assert!(
                verify_chain(&[&changed], &root.pem, NOW).is_err(),
                "byte {index}, bit {bit:02x}"
            );
        }
    }
}
