//! Tests of the exact contents of node certificates, and of the inputs that are rejected.

use super::*;
use crate::identity::{Claim, verify_chain};
use crate::tests::fixture::{
    self, CLUSTER, DAY, HOUR, NODE, NOW, ROOT_END, ROOT_START, Root, new_key, plan,
};
use rcgen::BasicConstraints;
use ring::rand::SystemRandom;

#[test]
fn issued_certificate_passes_verification() {
    let root = Root::new();
    for role in [Role::Worker, Role::Manager] {
        let public_key = new_key().public_key();
        let leaf = root.leaf(&plan(role), &public_key);
        let expected = Claim {
            cluster: CLUSTER.to_owned(),
            node: NODE.to_owned(),
            role,
            key: public_key.digest(),
            not_before_secs: NOW - HOUR,
            not_after_secs: NOW + DAY,
        };
        assert_eq!(verify_chain(&[&leaf], &root.pem, NOW), Ok(expected.clone()));
        assert_eq!(Claim::from_der(&leaf), Ok(expected));
    }
}

#[test]
fn node_certificate_encoding_is_stable() {
    let random = SystemRandom::new();
    let root_key = SigningKey::parse(&fixture::decode_hex(fixture::KEY), &random).unwrap();
    let root = fixture::root_at(&root_key, NOW);
    // Use the curve's generator point as the public key.
    let point = fixture::decode_hex(concat!(
        "046b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296",
        "4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5",
    ));
    let public_key = PublicKey::from_point(&point).unwrap();
    for (role, expected) in [
        (Role::Worker, (604, "28a7cf9cdbef343c283127f6c825936d33c48dbd8107ff53d9d56d1ec63c0b17")),
        (Role::Manager, (618, "c94fc5e9abe11cfbad987d3be1629e3bc27f24f99e2c3fa77ca5c9091294e4fa")),
    ] {
        let leaf = issue_leaf(&plan(role), &public_key, &root, &root_key).unwrap();
        let (length, digest) = fixture::signed_part_digest(&leaf);
        assert_eq!((length, digest.as_str()), expected, "{role:?}");
    }
}

#[test]
fn certificate_has_expected_names_and_issuer() {
    let root = Root::new();
    let root_der = fixture::single_der(&root.pem);
    let root_cert = Certificate::read_authority(&root_der).unwrap();
    for (role, names, subject) in [
        (Role::Worker, vec!["swarm-worker", NODE], "swarm-worker"),
        (Role::Manager, vec!["swarm-manager", NODE, "swarm-ca"], "swarm-manager"),
    ] {
        let der = root.leaf(&plan(role), &new_key().public_key());
        let leaf = Certificate::read(&der).unwrap();
        let issuer = leaf.parsed.issuer().as_raw();
        assert_eq!(
            issuer,
            root_cert.parsed.subject().as_raw(),
            "the issuer must match byte for byte"
        );
        assert_eq!(
            leaf.parsed.subject().to_string(),
            format!("O={CLUSTER}, OU={subject}, CN={NODE}")
        );
        let san = leaf.parsed.subject_alternative_name().unwrap().unwrap();
        let actual: Vec<String> =
            san.value.general_names.iter().map(|name| name.to_string()).collect();
        let mut expected: Vec<String> =
            names.iter().map(|name| format!("DNSName({name})")).collect();
        expected.push(format!("URI(spiffe://{CLUSTER}.coffer.internal/node/{NODE})"));
        assert_eq!(actual, expected);
        let usage = leaf.parsed.key_usage().unwrap().unwrap();
        assert_eq!(
            (usage.critical, usage.value.flags),
            (true, 1),
            "the only key usage should be digital signature"
        );
        let constraints = leaf.parsed.basic_constraints().unwrap().unwrap();
        assert_eq!((constraints.critical, constraints.value.ca), (true, false));
    }
}

// Covers cases C17, C18 in docs/attacks.md.
#[test]
fn lifetime_is_bounded_by_minimum_and_root_expiry() {
    let root = Root::new();
    let public_key = new_key().public_key();
    for (lifetime, now, end) in [
        (HOUR, NOW, Some(NOW + HOUR)),
        (LIFETIME_DEFAULT_SECS, NOW, Some(NOW + 90 * DAY)),
        (u64::MAX, NOW, Some(ROOT_END)),
        (HOUR, ROOT_END - 1, Some(ROOT_END)),
        (HOUR, ROOT_END, Some(ROOT_END)),
        (0, NOW, None),
        (1, NOW, None),
        (HOUR - 1, NOW, None),
    ] {
        let plan = LeafPlan { lifetime_secs: lifetime, now_secs: now, ..plan(Role::Worker) };
        let result = issue_leaf(&plan, &public_key, &root.pem, &root.key);
        match end {
            Some(end) => {
                let claim = verify_chain(&[&fixture::single_der(&result.unwrap())], &root.pem, now)
                    .unwrap();
                let dates = (claim.not_before_secs, claim.not_after_secs);
                assert_eq!(dates, (now - HOUR, end), "lifetime {lifetime}");
            }
            None => {
                let error = result.expect_err("the lifetime is too short").to_string();
                let expected =
                    format!("certificate lifetime is {lifetime} s; the minimum is 3600 s");
                assert_eq!(error, expected);
            }
        }
    }
}

// Covers cases C17, C18 in docs/attacks.md.
#[test]
fn dates_after_2049_round_trip() {
    // Covers the boundary between 2049 and 2050, the leap year 2052, and the end of 2099.
    for now in [2_524_607_999, 2_524_608_000, 2_592_000_000, 4_102_444_799] {
        let key = new_key();
        let root = Root { pem: fixture::root_at(&key, now), key };
        let plan = LeafPlan { now_secs: now, ..plan(Role::Worker) };
        let leaf = root.leaf(&plan, &new_key().public_key());
        let claim = verify_chain(&[&leaf], &root.pem, now).unwrap();
        assert_eq!((claim.not_before_secs, claim.not_after_secs), (now - HOUR, now + DAY));
    }
}

// Covers case C11 in docs/attacks.md.
#[test]
fn issuance_fails_with_unusable_root_or_key() {
    let root = Root::new();
    let other = Root::new();
    let public_key = new_key().public_key();
    let worker = || plan(Role::Worker);
    let two_roots = [root.pem.as_str(), other.pem.as_str()].concat();
    let leaf = root.leaf(&worker(), &public_key);
    let leaf = fixture::to_pem(&leaf);
    let mismatch = "signing key does not match the root certificate";
    for (name, plan, root_pem, key, public_key, expected) in [
        ("other key", worker(), &root.pem, &other.key, public_key, mismatch),
        ("other root", worker(), &other.pem, &root.key, public_key, mismatch),
        (
            "root's key",
            worker(),
            &root.pem,
            &root.key,
            root.key.public_key(),
            "a node cannot use the same key as the root CA",
        ),
        (
            "two roots",
            worker(),
            &two_roots,
            &root.key,
            public_key,
            "expected one root certificate, found 2",
        ),
        (
            "invalid PEM",
            worker(),
            &String::new(),
            &root.key,
            public_key,
            "root certificate is not valid PEM",
        ),
        (
            "a leaf",
            worker(),
            &leaf,
            &root.key,
            public_key,
            "root certificate cannot be used for signing",
        ),
        (
            "expired",
            LeafPlan { now_secs: ROOT_END + 5, ..worker() },
            &root.pem,
            &root.key,
            public_key,
            "root certificate expired 5 s ago; rotate the root",
        ),
        (
            "early",
            LeafPlan { now_secs: ROOT_START - 5, ..worker() },
            &root.pem,
            &root.key,
            public_key,
            "root certificate is not valid for another 5 s; check this node's clock",
        ),
        (
            "clock at 0",
            LeafPlan { now_secs: 0, ..worker() },
            &root.pem,
            &root.key,
            public_key,
            "root certificate is not valid for another 1735689600 s; check this node's clock",
        ),
    ] {
        let result = issue_leaf(&plan, &public_key, root_pem, key);
        assert_eq!(result.expect_err(name).to_string(), expected, "{name}");
    }
}

// Covers case C14 in docs/attacks.md.
#[test]
fn invalid_ids_are_rejected() {
    let root = Root::new();
    let public_key = new_key().public_key();
    let worker = || plan(Role::Worker);
    let long_id = "n".repeat(64);
    for id in
        ["", "UPPER", "a b", "a.b", "*", "a\n", "a\0", "n\u{f6}de", "xn--node", "a/b", &long_id]
    {
        for plan in [LeafPlan { node: id, ..worker() }, LeafPlan { cluster: id, ..worker() }] {
            let result = issue_leaf(&plan, &public_key, &root.pem, &root.key);
            assert!(matches!(result, Err(LeafError::Id)), "{id:?}");
        }
    }
}

// Covers cases 23, C16 in docs/attacks.md.
#[test]
fn serial_numbers_are_always_positive_and_full_length() {
    let root = Root::new();
    let public_key = new_key().public_key();
    for (fill_byte, first) in [(0x00, 0x40), (0xff, 0x7f), (0x80, 0x40), (0x3f, 0x7f)] {
        let plan = LeafPlan { serial: [fill_byte; SERIAL_BYTES], ..plan(Role::Worker) };
        let der = root.leaf(&plan, &public_key);
        let leaf = Certificate::read(&der).unwrap();
        assert_eq!(leaf.parsed.raw_serial().len(), SERIAL_BYTES, "{fill_byte:02x}");
        assert_eq!(leaf.parsed.raw_serial()[0], first, "{fill_byte:02x}");
    }
}

/// If a root's subject repeats an attribute, rcgen keeps only one of the values.
#[test]
fn root_with_duplicate_subject_attribute_is_rejected() {
    let key = new_key();
    let mut params = CertificateParams::default();
    let mut subject = DistinguishedName::new();
    subject.push(DnType::OrganizationalUnitName, "one");
    subject.push(DnType::CustomDnType(vec![2, 5, 4, 11]), "two");
    subject.push(DnType::CommonName, "root");
    params.distinguished_name = subject;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    profile::set_serial_and_validity(&mut params, [1; SERIAL_BYTES], NOW, NOW + DAY);
    let root = params.self_signed(&key).unwrap().pem();
    let result = issue_leaf(&plan(Role::Worker), &new_key().public_key(), &root, &key);
    assert!(matches!(result, Err(LeafError::IssuerName)), "{result:?}");
}
