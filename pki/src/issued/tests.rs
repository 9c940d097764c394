//! Tests of the issuance log's contents and tamper detection.

use data_encoding::HEXLOWER;
use proptest::prelude::*;

use super::*;
use crate::tests::fixture::{DAY, HOUR, NODE, NOW, Root, new_key, plan, to_pem};

fn facts(number: u8) -> CertificateSummary {
    CertificateSummary {
        subject: Subject::Node { id: NODE.to_owned(), role: Role::Worker },
        certificate: Digest([number; DIGEST_BYTES]),
        key: Digest([number; DIGEST_BYTES]),
        not_before_secs: NOW,
        not_after_secs: NOW + DAY,
        serial: vec![1, number],
    }
}

/// Builds a chain of `count` records.
fn chain(count: u8) -> Vec<Record> {
    let mut records: Vec<Record> = Vec::new();
    for number in 0..count {
        let (before, digest) =
            records.last().map_or((0, CHAIN_START), |last| (last.number, last.chain));
        records.push(Record::after(before, digest, NOW, facts(number)));
    }
    records
}

fn verified(records: &[Record], whole: &[Record]) -> Result<Option<u64>, ChainError> {
    let head = whole.last().map_or(CHAIN_START, |last| last.chain);
    verify(records, u64::try_from(whole.len()).unwrap(), head)
}

#[test]
fn summary_holds_the_identifying_fields() {
    let root = Root::new();
    let key = new_key().public_key();
    for role in [Role::Worker, Role::Manager] {
        let der = root.leaf(&plan(role), &key);
        let facts = CertificateSummary::of(&to_pem(&der));
        assert_eq!(facts.subject, Subject::Node { id: NODE.to_owned(), role });
        assert_eq!(
            (facts.certificate, facts.key),
            (Digest::of(&der), Digest(*key.digest().bytes()))
        );
        assert_eq!((facts.not_before_secs, facts.not_after_secs), (NOW - HOUR, NOW + DAY));
        assert!(!facts.serial.is_empty() && facts.serial[0] != 0, "{:?}", facts.serial);
    }
    assert_eq!(CertificateSummary::of(&root.pem).subject, Subject::Authority);
    let odd = root.forge(|params| params.extended_key_usages.clear());
    let facts = CertificateSummary::of(&to_pem(&odd));
    assert_eq!((facts.subject, facts.certificate), (Subject::Unread, Digest::of(&odd)));
    for text in
        ["", "not a certificate", "-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----\n"]
    {
        let facts = CertificateSummary::of(text);
        assert_eq!(
            (facts.subject, facts.certificate),
            (Subject::Unread, Digest::of(text.as_bytes()))
        );
    }
}

#[test]
fn record_encoding_is_stable_and_canonical() {
    for subject in [
        Subject::Unread,
        Subject::Authority,
        Subject::Node { id: NODE.to_owned(), role: Role::Worker },
        Subject::Node { id: NODE.to_owned(), role: Role::Manager },
    ] {
        let record = Record::after(
            6,
            Digest([3; DIGEST_BYTES]),
            NOW,
            CertificateSummary { subject, ..facts(7) },
        );
        let bytes = record.encode();
        assert_eq!(Record::decode(&bytes), Some(record.clone()));
        for cut in 0..bytes.len() {
            assert_eq!(Record::decode(&bytes[..cut]), None, "truncated at {cut}");
        }
        assert_eq!(Record::decode(&[&bytes[..], &[0]].concat()), None);
    }
    let record = Record::after(6, Digest([3; DIGEST_BYTES]), NOW, facts(7));
    let bytes = record.encode();
    for kind in [0, 1] {
        // The kind follows the version, number and time. Neither of these kinds may have an ID.
        let mut named = bytes.clone();
        named[17] = kind;
        assert_eq!(Record::decode(&named), None, "{kind}");
    }
    for (serial, reads) in [(vec![1; 20], true), (vec![1; 21], false), (vec![0, 1], false)] {
        let bytes =
            Record::after(6, CHAIN_START, NOW, CertificateSummary { serial, ..facts(7) }).encode();
        assert_eq!(Record::decode(&bytes).is_some(), reads, "{bytes:?}");
    }
    let digest = HEXLOWER.encode(&Digest::of(&bytes).0);
    let written = (bytes.len(), digest);
    assert_eq!(written, (GOLDEN.0, GOLDEN.1.to_owned()));
}

/// The expected length and digest of one encoded record.
const GOLDEN: (usize, &str) =
    (159, "97cc69f751601ebb12e15ece4d8071356f99c97d7d8063cdba7049a771d6fa9d");

// Covers case C78 in docs/attacks.md.
#[test]
fn chain_verifies_from_any_starting_record() {
    let whole = chain(5);
    assert_eq!(verified(&whole, &whole), Ok(Some(1)));
    for from in 1..5 {
        assert_eq!(verified(&whole[from..], &whole), Ok(Some(whole[from].number)));
    }
    assert_eq!(verified(&[], &[]), Ok(None));
}

// Covers case C78 in docs/attacks.md.
#[test]
fn missing_changed_and_extra_records_are_detected() {
    let whole = chain(5);
    for gone in 1..5 {
        let mut cut = whole.clone();
        cut.remove(gone);
        let missing = ChainError::Missing { number: whole[gone].number };
        assert_eq!(verified(&cut, &whole), Err(missing), "{gone}");
    }
    assert_eq!(verified(&[], &whole), Err(ChainError::Missing { number: 1 }));
    for at in 0..5 {
        let mut changed = whole.clone();
        changed[at].facts.not_after_secs += 1;
        let number = whole[at].number;
        assert_eq!(verified(&changed, &whole), Err(ChainError::Changed { number }), "{at}");
        // Recomputing the rest of the chain produces a different head.
        for later in at..5 {
            let before = later.checked_sub(1).map_or(CHAIN_START, |before| changed[before].chain);
            changed[later].chain = changed[later].chained(before);
        }
        assert_eq!(verified(&changed, &whole), Err(ChainError::Head), "{at}");
    }
    let mut longer = whole.clone();
    longer.push(Record::after(5, whole[4].chain, NOW, facts(9)));
    assert_eq!(verified(&longer, &whole), Err(ChainError::Head));
}

proptest! {
    #[test]
    fn decoded_records_reencode_identically(at in 0_usize..190, flip in any::<u8>()) {
        // Random bytes would almost never decode.
        let mut bytes = chain(3)[1].encode();
        let at = at % bytes.len();
        bytes[at] ^= flip;
        if let Some(record) = Record::decode(&bytes) {
            prop_assert_eq!(record.encode(), bytes);
        }
    }

    // Covers case C78 in docs/attacks.md.
    #[test]
    fn changing_any_byte_of_a_record_is_detected(at in 0_usize..190, flip in 1_u8..) {
        let whole = chain(3);
        let mut bytes = whole[1].encode();
        let at = at % bytes.len();
        bytes[at] ^= flip;
        if let Some(changed) = Record::decode(&bytes) {
            let records = [whole[0].clone(), changed, whole[2].clone()];
            prop_assert!(verified(&records, &whole).is_err());
        }
    }
}
