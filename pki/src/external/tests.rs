//! Tests with valid external CA responses, and with responses that each have one defect.

use super::*;
use crate::csr;
use crate::leaf::LeafPlan;
use crate::root::{RootPlan, SERIAL_BYTES, issue_printable_root, issue_root};
use crate::tests::fixture::{self, CLUSTER, DAY, HOUR, NODE, NOW, Root, new_key, plan};
use rcgen::{CertificateParams, SanType};

const REQUESTED: RequestedIdentity<'static> =
    RequestedIdentity { cluster: CLUSTER, node: NODE, role: Role::Manager };

fn response(der: &[u8]) -> String {
    let certificate = fixture::to_pem(der);
    json!({ "success": true, "result": { "certificate": certificate }, "errors": [], "messages": [] })
        .to_string()
}

#[test]
fn sign_request_matches_swarm_format() {
    let key = new_key();
    let request = csr::create(&key).unwrap();
    let body: Value =
        serde_json::from_str(&build_sign_request(&REQUESTED, request.as_bytes())).unwrap();
    assert_eq!(body["hosts"], json!(["swarm-manager", NODE, "swarm-ca"]));
    assert_eq!(
        body["subject"],
        json!({ "CN": NODE, "names": [{ "OU": "swarm-manager", "O": CLUSTER }] })
    );
    assert_eq!(body["certificate_request"], request.as_str());
    // A DER request is converted to PEM.
    let der = pem::decode_blocks(&request, "CERTIFICATE REQUEST").unwrap().remove(0);
    let body: Value = serde_json::from_str(&build_sign_request(&REQUESTED, &der)).unwrap();
    let sent_csr = body["certificate_request"].as_str().unwrap();
    assert_eq!(csr::read(sent_csr.as_bytes()).unwrap(), key.public_key());
}

#[test]
fn valid_certificate_is_accepted() {
    let root = Root::new();
    let key = new_key().public_key();
    let leaf = root.leaf(&plan(Role::Manager), &key);
    let pem = parse_response(response(&leaf).as_bytes(), &REQUESTED, &key, &root.pem, NOW).unwrap();
    assert_eq!(fixture::single_der(&pem), leaf);
    assert!(pem.lines().all(|line| line.len() <= 64), "{pem}");
}

#[test]
fn mismatched_certificate_is_rejected() {
    let root = Root::new();
    let key = new_key().public_key();
    let issue = |plan: &LeafPlan<'_>| root.leaf(plan, &key);
    let plan_for = |role| plan(role);
    let forge = |change: fn(&mut CertificateParams)| {
        let mut params = crate::leaf::params(&plan_for(Role::Manager), &key, NOW + DAY).unwrap();
        change(&mut params);
        root.sign(&params, &key)
    };
    let error_for = |der: &[u8], root: &Root, now_secs| {
        parse_response(response(der).as_bytes(), &REQUESTED, &key, &root.pem, now_secs).unwrap_err()
    };
    for (der, expected) in [
        (issue(&plan_for(Role::Worker)), CaResponseError::Subject),
        (issue(&LeafPlan { node: "another", ..plan_for(Role::Manager) }), CaResponseError::Subject),
        (
            issue(&LeafPlan { cluster: "another", ..plan_for(Role::Manager) }),
            CaResponseError::Subject,
        ),
        (root.leaf(&plan_for(Role::Manager), &new_key().public_key()), CaResponseError::Key),
        // The name `swarm-ca` is required, because nodes verify it when they request a certificate.
        (
            forge(|params| {
                params.subject_alt_names.retain(
                    |name| !matches!(name, SanType::DnsName(name) if name.as_str() == "swarm-ca"),
                );
            }),
            CaResponseError::Names,
        ),
        (
            forge(|params| {
                params.subject_alt_names.push(SanType::DnsName("a.b".try_into().unwrap()));
            }),
            CaResponseError::Certificate(IdentityError::Names),
        ),
        (
            forge(|params| params.extended_key_usages.truncate(1)),
            CaResponseError::Certificate(IdentityError::Purpose),
        ),
        (
            forge(|params| params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained)),
            CaResponseError::Certificate(IdentityError::Authority),
        ),
    ] {
        assert_eq!(error_for(&der, &root, NOW), expected);
    }
    let valid_leaf = issue(&plan_for(Role::Manager));
    let foreign = error_for(&valid_leaf, &Root::with_generation(2, NOW), NOW);
    assert_eq!(foreign, CaResponseError::Certificate(IdentityError::UnknownIssuer));
    let expired = error_for(&valid_leaf, &root, NOW + DAY + 1);
    assert_eq!(expired, CaResponseError::Certificate(IdentityError::Expired { secs: 1 }));
    let short_lived = error_for(&valid_leaf, &root, NOW + DAY - 2 * HOUR + 1);
    assert_eq!(short_lived, CaResponseError::Lifetime { left_secs: 2 * HOUR - 1 });
    assert_eq!(error_for(&valid_leaf, &root, NOW + DAY / 2), CaResponseError::Due);
    let long_lived = forge(|params| params.not_after = rcgen::date_time_ymd(4_000, 1, 1));
    let error = error_for(&long_lived, &root, NOW);
    assert!(matches!(error, CaResponseError::Lifetime { .. }), "{error}");
}

#[test]
fn response_without_certificate_gives_specific_error() {
    let root = Root::new();
    let key = new_key().public_key();
    let leaf = fixture::to_pem(&root.leaf(&plan(Role::Manager), &key));
    let success_body =
        |certificate: &str| json!({ "success": true, "result": { "certificate": certificate } });
    for (body, expected) in [
        (String::new(), CaResponseError::Form),
        ("<html>".to_owned(), CaResponseError::Form),
        ("{}".to_owned(), CaResponseError::Form),
        (json!({ "success": true, "result": null }).to_string(), CaResponseError::Form),
        ("[".repeat(100_000), CaResponseError::Form),
        (json!({ "success": false }).to_string(), CaResponseError::Refused { code: None }),
        (
            json!({ "success": false, "errors": [{ "code": 1003, "message": "no" }] }).to_string(),
            CaResponseError::Refused { code: Some(1003) },
        ),
        (success_body("no").to_string(), CaResponseError::Pem(PemError::Outside { line: 1 })),
        (success_body(&leaf.repeat(2)).to_string(), CaResponseError::Count { count: 2 }),
    ] {
        let result = parse_response(body.as_bytes(), &REQUESTED, &key, &root.pem, NOW);
        assert_eq!(result, Err(expected), "{body:.80}");
    }
    let message = CaResponseError::Refused { code: Some(1003) }.to_string();
    assert_eq!(message, "the CA rejected the request with code 1003: check the CA's log");
}

#[test]
fn external_cross_certificate_is_validated() {
    let old = Root::new();
    let key = new_key();
    let plan =
        RootPlan { cluster: CLUSTER, generation: 2, now_secs: NOW, serial: [9; SERIAL_BYTES] };
    let new = issue_printable_root(&plan, &key).unwrap();
    let body: Value = serde_json::from_str(&build_cross_sign_request(&new, &key).unwrap()).unwrap();
    assert_eq!(
        (&body["profile"], &body["subject"]["names"]),
        (&json!("CA"), &json!([{ "O": CLUSTER }]))
    );
    let name = body["subject"]["CN"].as_str().unwrap();
    assert!(name.starts_with("Coffer Root g2 "), "{name}");
    let request = body["certificate_request"].as_str().unwrap();
    assert_eq!(csr::read(request.as_bytes()), Ok(key.public_key()));

    let new = Root { pem: new, key };
    let parse = |der: &[u8], new: &str, old: &str| {
        parse_cross_response(response(der).as_bytes(), new, old, NOW)
            .map(|pem| fixture::single_der(&pem))
    };
    let cross = new.cross_signed_by(&old, NOW);
    assert_eq!(parse(&cross, &new.pem, &old.pem), Ok(cross.clone()));
    let other = Root::with_generation(3, NOW);
    assert_eq!(parse(&cross, &other.pem, &old.pem), Err(CaResponseError::Key));
    let foreign = parse(&cross, &new.pem, &other.pem);
    assert_eq!(foreign, Err(CaResponseError::Certificate(IdentityError::Signature)));
    // The subject has the same text but a different encoding.
    let renamed = Root { pem: issue_root(&plan, &new.key).unwrap(), key: new_key() };
    assert_eq!(parse(&cross, &renamed.pem, &old.pem), Err(CaResponseError::Subject));
    let leaf = old.leaf(&fixture::plan(Role::Manager), &new_key().public_key());
    let no_root = parse(&leaf, &new.pem, &old.pem);
    assert!(
        matches!(no_root, Err(CaResponseError::Certificate(IdentityError::Root(_)))),
        "{no_root:?}"
    );

    let certificate = Certificate::read_authority(&cross).unwrap();
    for (now_secs, expected) in [
        (certificate.not_before_secs - 2, IdentityError::NotYetValid { secs: 2 }),
        (certificate.not_after_secs + 3, IdentityError::Expired { secs: 3 }),
    ] {
        let result =
            parse_cross_response(response(&cross).as_bytes(), &new.pem, &old.pem, now_secs);
        assert_eq!(result, Err(CaResponseError::Certificate(expected)));
    }
}
