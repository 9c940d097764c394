//! Tests of the issuance log's contents and tamper detection.

use data_encoding::HEXLOWER;
use proptest::prelude::*;

use super::*;
use crate::tests::fixture::{DAY, HOUR, NODE, NOW, Root, new_key, plan, to_pem};

fn sample_summary(number: u8) -> CertificateSummary {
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
        let (last_number, digest) =
            records.last().map_or((0, CHAIN_START), |last| (last.number, last.chain));
        records.push(Record::new_after(last_number, digest, NOW, sample_summary(number)));
    }
    records
}

fn verify_against(records: &[Record], full_chain: &[Record]) -> Result<Option<u64>, ChainError> {
    let head = full_chain.last().map_or(CHAIN_START, |last| last.chain);
    verify(records, u64::try_from(full_chain.len()).unwrap(), head)
}

#[test]
fn summary_holds_the_identifying_fields() {
    let root = Root::new();
    let key = new_key().public_key();
    for role in [Role::Worker, Role::Manager] {
        let der = root.leaf(&plan(role), &key);
        let summary = CertificateSummary::from_pem(&to_pem(&der));
        assert_eq!(summary.subject, Subject::Node { id: NODE.to_owned(), role });
        assert_eq!(
            (summary.certificate, summary.key),
            (Digest::of(&der), Digest(*key.digest().bytes()))
        );
        assert_eq!((summary.not_before_secs, summary.not_after_secs), (NOW - HOUR, NOW + DAY));
        assert!(!summary.serial.is_empty() && summary.serial[0] != 0, "{:?}", summary.serial);
    }
    assert_eq!(CertificateSummary::from_pem(&root.pem).subject, Subject::Authority);
    let no_eku = root.forge(|params| params.extended_key_usages.clear());
    let summary = CertificateSummary::from_pem(&to_pem(&no_eku));
    assert_eq!((summary.subject, summary.certificate), (Subject::Unread, Digest::of(&no_eku)));
    for text in
        ["", "not a certificate", "-----BEGIN CERTIFICATE-----\nAAEC\n-----END CERTIFICATE-----\n"]
    {
        let summary = CertificateSummary::from_pem(text);
        assert_eq!(
            (summary.subject, summary.certificate),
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
        let record = Record::new_after(
            6,
            Digest([3; DIGEST_BYTES]),
            NOW,
            CertificateSummary { subject, ..sample_summary(7) },
        );
        let bytes = record.encode();
        assert_eq!(Record::decode(&bytes), Some(record));
        for len in 0..bytes.len() {
            assert_eq!(Record::decode(&bytes[..len]), None, "truncated at {len}");
        }
        assert_eq!(Record::decode(&[&bytes[..], &[0]].concat()), None);
    }
    let record = Record::new_after(6, Digest([3; DIGEST_BYTES]), NOW, sample_summary(7));
    let bytes = record.encode();
    for kind in [0, 1] {
        // The kind follows the version, number and time. Neither of these kinds may have an ID.
        let mut modified = bytes.clone();
        modified[17] = kind;
        assert_eq!(Record::decode(&modified), None, "{kind}");
    }
    for (serial, is_valid) in [(vec![1; 20], true), (vec![1; 21], false), (vec![0, 1], false)] {
        let bytes = Record::new_after(
            6,
            CHAIN_START,
            NOW,
            CertificateSummary { serial, ..sample_summary(7) },
        )
        .encode();
        assert_eq!(Record::decode(&bytes).is_some(), is_valid, "{bytes:?}");
    }
    let digest = HEXLOWER.encode(&Digest::of(&bytes).0);
    let actual = (bytes.len(), digest);
    assert_eq!(actual, (GOLDEN.0, GOLDEN.1.to_owned()));
}

/// The expected length and digest of one encoded record.
const GOLDEN: (usize, &str) =
    (159, "97cc69f751601ebb12e15ece4d8071356f99c97d7d8063cdba7049a771d6fa9d");

// Covers case C78 in docs/attacks.md.
#[test]
fn chain_verifies_from_any_starting_record() {
    let full_chain = chain(5);
    assert_eq!(verify_against(&full_chain, &full_chain), Ok(Some(1)));
    for from in 1..5 {
        assert_eq!(
            verify_against(&full_chain[from..], &full_chain),
            Ok(Some(full_chain[from].number))
        );
    }
    assert_eq!(verify_against(&[], &[]), Ok(None));
}

// Covers case C78 in docs/attacks.md.
#[test]
fn missing_changed_and_extra_records_are_detected() {
    let full_chain = chain(5);
    for removed_index in 1..5 {
        let mut incomplete = full_chain.clone();
        incomplete.remove(removed_index);
        let missing = ChainError::Missing { number: full_chain[removed_index].number };
        assert_eq!(verify_against(&incomplete, &full_chain), Err(missing), "{removed_index}");
    }
    assert_eq!(verify_against(&[], &full_chain), Err(ChainError::Missing { number: 1 }));
    for index in 0..5 {
        let mut changed = full_chain.clone();
        changed[index].summary.not_after_secs += 1;
        let number = full_chain[index].number;
        assert_eq!(
            verify_against(&changed, &full_chain),
            Err(ChainError::Changed { number }),
            "{index}"
        );
        // Recomputing the rest of the chain produces a different head.
        for i in index..5 {
            let before = i.checked_sub(1).map_or(CHAIN_START, |before| changed[before].chain);
            changed[i].chain = changed[i].chain_digest(before);
        }
        assert_eq!(verify_against(&changed, &full_chain), Err(ChainError::Head), "{index}");
    }
    let mut longer = full_chain.clone();
    longer.push(Record::new_after(5, full_chain[4].chain, NOW, sample_summary(9)));
    assert_eq!(verify_against(&longer, &full_chain), Err(ChainError::Head));
}

proptest! {
    #[test]
    fn decoded_records_reencode_identically(position in 0_usize..190, flip in any::<u8>()) {
        // Random bytes would almost never decode.
        let mut bytes = chain(3)[1].encode();
        let position = position % bytes.len();
        bytes[position] ^= flip;
        if let Some(record) = Record::decode(&bytes) {
            prop_assert_eq!(record.encode(), bytes);
        }
    }

    // Covers case C78 in docs/attacks.md.
    #[test]
    fn changing_any_byte_of_a_record_is_detected(position in 0_usize..190, flip in 1_u8..) {
        let full_chain = chain(3);
        let mut bytes = full_chain[1].encode();
        let position = position % bytes.len();
        bytes[position] ^= flip;
        if let Some(changed) = Record::decode(&bytes) {
            let records = [full_chain[0].clone(), changed, full_chain[2].clone()];
            prop_assert!(verify_against(&records, &full_chain).is_err());
        }
    }
}
