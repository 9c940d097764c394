//! The contents of certificates and revocation lists from Coffer's own CAs.

use x509_parser::revocation_list::CertificateRevocationList;

use super::*;

#[test]
fn validity_is_backdated_inclusive_and_within_the_chain() {
    let signer = new_signer();
    let key = new_key();
    let end = NOW + 365 * DAY;
    let issue_at = |now_secs| signer.issue_leaf(&LeafPlan { now_secs, ..plan("a") }, &key);
    for (now, expected) in [
        (NOW + DAY, (NOW + DAY - HOUR, NOW + 2 * DAY - 1, false)),
        (NOW - 60, (NOW - HOUR, NOW + DAY - 61, false)),
        (end - DAY, (end - DAY - HOUR, end - 1, false)),
        (end - 1, (end - 1 - HOUR, end - 1, true)),
    ] {
        let leaf = issue_at(now).unwrap();
        let summary = Summary::from_pem(&leaf.pem).unwrap();
        assert_eq!((summary.not_before_secs, summary.not_after_secs, leaf.is_shortened), expected);
        assert_eq!(
            (summary.serial, summary.not_after_secs),
            (Some(plan("a").serial), leaf.not_after_secs)
        );
    }
    for now in [NOW - HOUR - 1, end] {
        assert!(!issue_at(now).unwrap_err().is_refusal(), "{now}");
    }
}

#[test]
fn dates_after_2049_are_encoded_correctly() {
    let now_secs = NOW + 20 * 365 * DAY;
    let root = create_root(&CaPlan { now_secs, ..ca_plan() }, random()).unwrap();
    assert_eq!(
        Summary::from_pem(&root.certificate).unwrap().not_after_secs,
        now_secs + 3_650 * DAY - 1
    );
}

#[test]
fn extensions_follow_the_usage_and_subject() {
    for (usage, common_name, expected) in [
        (Usage::Server, None, (true, false, true)),
        (Usage::Client, Some("alice"), (false, true, false)),
        (Usage::Both, None, (true, true, true)),
    ] {
        let leaf =
            new_signer().issue_leaf(&LeafPlan { common_name, usage, ..plan("a") }, &new_key());
        let leaf = parse_certificate(&leaf.unwrap().pem);
        let purposes = leaf.extended_key_usage().unwrap().unwrap().value;
        let names = leaf.subject_alternative_name().unwrap().unwrap();
        assert_eq!((purposes.server_auth, purposes.client_auth, names.critical), expected);
        assert_eq!(leaf.subject().to_string().strip_prefix("CN="), common_name);
    }
}

#[test]
fn invalid_plans_and_ca_keys_are_refused() {
    let signer = new_signer();
    let key = new_key();
    let long_name = "a".repeat(65);
    for (plan, key, expected) in [
        (plan(""), &key, SignError::NameCount { count: 0 }),
        (plan(&"a ".repeat(101)), &key, SignError::NameCount { count: 101 }),
        (LeafPlan { common_name: Some(&long_name), ..plan("a") }, &key, SignError::CommonName),
        (LeafPlan { common_name: Some("a\0b"), ..plan("a") }, &key, SignError::CommonName),
        (plan("a"), &signer.chain.cas()[0].key, SignError::CaKey),
        (plan("a"), &signer.chain.cas()[1].key, SignError::CaKey),
    ] {
        assert!(expected.is_refusal());
        assert_eq!(signer.issue_leaf(&plan, key), Err(expected));
    }
}

#[test]
fn a_signing_ca_cannot_certify_other_cas() {
    let defect = CaError::PathLength { limit: 0 };
    let expected = Some(ChainError::Certificate { position: 1, defect }.into());
    assert_eq!(new_signer().create_signing_ca(&ca_plan()).err(), expected);
    assert_eq!(new_signer().cross_sign(&ca_plan(), &new_root().0.certificate).err(), expected);
}

#[test]
fn every_ca_has_a_unique_subject() {
    let first = new_signer();
    let second = new_signer();
    assert!(first.chain.cas().iter().zip(second.chain.cas()).all(|(a, b)| a.subject != b.subject));
}

#[test]
fn crls_list_reasons_and_never_predate_them() {
    let serial = plan("a").serial;
    let revoked = Reason::ALL.map(|reason| Revocation { serial, at_secs: NOW - 5, reason });
    let all_codes = vec![None, Some(1), Some(3), Some(4), Some(5)];
    for (revoked, start, expected) in
        [(&[][..], NOW - HOUR, Vec::new()), (&revoked, NOW - 5, all_codes)]
    {
        let der = new_signer().sign_crl(NOW, u64::MAX, revoked).unwrap().der;
        let list = CertificateRevocationList::from_der(&der).unwrap().1;
        let codes = list.iter_revoked_certificates().map(|entry| Some(entry.reason_code()?.1.0));
        assert_eq!(codes.collect::<Vec<_>>(), expected);
        assert_eq!(list.last_update().timestamp().try_into(), Ok(start));
        assert_eq!(list.crl_number(), Some(&u64::MAX.into()));
    }
}
