//! Tests that truncated or modified backups and wrong keys are rejected, and that valid ones are
//! accepted.

use std::io::{Read, Write};

use age::secrecy::ExposeSecret;
use coffer_core::id::{ClusterId, NodeId};
use coffer_core::time::Timestamp;
use static_assertions::assert_not_impl_any;
use zeroize::Zeroizing;

use super::encryption::{Key, KeyError, Lock, LockError, UnlockError};
use super::format::{FormatError, Header, Reader, Writer};

assert_not_impl_any!(Lock: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);
assert_not_impl_any!(Key: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

fn header() -> Header {
    Header {
        cluster: ClusterId::from_entropy([1; 17]),
        node: NodeId::from_entropy([2; 17]),
        recovery_epoch: 3,
        index: 4,
        taken_at: Timestamp::from_nanos(5),
        secrets: 6,
        configs: 7,
        services: 8,
        volumes: 10,
        nodes: 9,
    }
}

fn plain(records: &[Vec<u8>]) -> Vec<u8> {
    let mut writer = Writer::start(Vec::new(), header(), b"keys").unwrap();
    for record in records {
        writer.write_record(record).unwrap();
    }
    writer.finish().unwrap()
}

/// A backup's header, keyring and records.
type ParsedBackup = (Header, Vec<u8>, Vec<Vec<u8>>);

/// The size of one encrypted age chunk.
const PIECE: usize = (64 << 10) + 16;

fn read(file: impl Read) -> Result<ParsedBackup, FormatError> {
    let (mut reader, header) = Reader::start(file)?;
    let keyring = reader.read_keyring()?.to_vec();
    let mut records = Vec::new();
    while let Some(record) = reader.read_record()? {
        records.push(record.to_vec());
    }
    Ok((header, keyring, records))
}

fn identity() -> (Zeroizing<Vec<u8>>, String) {
    #[expect(deprecated, reason = "the `age` of LTS distributions has only X25519 keys")]
    let identity = age::x25519::Identity::generate();
    let lines = format!("# a comment\n{}\n", identity.to_string().expose_secret());
    (Zeroizing::new(lines.into_bytes()), identity.to_public().to_string())
}

fn none() -> Zeroizing<Vec<u8>> {
    Zeroizing::new(Vec::new())
}

fn sealed(recipient: &str, text: &[u8]) -> Vec<u8> {
    let lock = Lock::new(&[recipient.to_owned()], &none()).ok().unwrap();
    let mut out = lock.seal(Vec::new()).unwrap();
    out.write_all(text).unwrap();
    out.finish().unwrap()
}

/// Returns records that fill slightly more than three age chunks.
fn three_pieces() -> Vec<Vec<u8>> {
    (0..3_u8).map(|n| vec![n; 70_000]).collect()
}

fn open(key: &Zeroizing<Vec<u8>>, file: &[u8]) -> Result<(), String> {
    let opened = Key::new(key, &none()).ok().unwrap().open(file);
    let opened = opened.map_err(|error| error.to_string())?;
    read(opened).map(|_| ()).map_err(|error| error.to_string())
}

#[test]
fn only_the_matching_identity_opens_a_backup() {
    let (key, recipient) = identity();
    let file = sealed(&recipient, &plain(&[b"one".to_vec()]));
    open(&key, &file).unwrap();
    open(&identity().0, &file).unwrap_err();
}

#[test]
fn format_round_trips_and_matches_golden_file() {
    let records = vec![b"one".to_vec(), Vec::new(), b"three".to_vec()];
    let bytes = plain(&records);
    coffer_testkit::assert_golden("backup", &bytes);
    let (decoded_header, keyring, decoded_records) = read(bytes.as_slice()).unwrap();
    assert_eq!(
        (decoded_header, keyring.as_slice(), decoded_records),
        (header(), b"keys".as_slice(), records)
    );
}

// Covers case 70 in docs/attacks.md.
#[test]
fn corrupted_plaintext_is_rejected() {
    let bytes = plain(&[b"one".to_vec(), b"two".to_vec()]);
    for offset in 0..bytes.len() {
        let mut altered = bytes.clone();
        altered[offset] ^= 1;
        assert!(read(altered.as_slice()).is_err(), "byte {offset}");
        assert!(read(&bytes[..offset]).is_err(), "cut at {offset}");
    }
    let longer = [bytes.as_slice(), &[0]].concat();
    assert!(matches!(read(longer.as_slice()), Err(FormatError::Content { .. })));
}

// Covers case 70 in docs/attacks.md.
#[test]
fn reordered_or_missing_records_are_rejected() {
    let original = plain(&[b"one".to_vec(), b"two".to_vec()]);
    let shorter = plain(&[b"one".to_vec()]);
    let swapped = plain(&[b"two".to_vec(), b"one".to_vec()]);
    let end = original.len() - 53;
    let with_end_of = |body: &[u8], other: &[u8]| [body, &other[other.len() - 53..]].concat();
    read(with_end_of(&swapped[..end], &original).as_slice()).unwrap_err();
    read(with_end_of(&original[..end], &shorter).as_slice()).unwrap_err();
    read(with_end_of(&original[..end], &original).as_slice()).unwrap();
}

#[test]
fn unknown_version_and_foreign_file_have_distinct_errors() {
    let mut newer = plain(&[]);
    newer[8] = 9;
    assert!(matches!(read(newer.as_slice()), Err(FormatError::Version { found: 9 })));
    for other in [&b""[..], b"COFFSNP1........", b"hello"] {
        assert!(matches!(read(other), Err(FormatError::NotABackup)), "{other:?}");
    }
}

// Covers case 70 in docs/attacks.md.
#[test]
fn truncated_backup_is_rejected() {
    let (key, recipient) = identity();
    let file = sealed(&recipient, &plain(&three_pieces()));
    assert_eq!(open(&key, &file), Ok(()));
    let boundaries = (0..file.len()).step_by(64 << 10);
    let start = boundaries.clone().next().unwrap()..400;
    let near_boundaries =
        boundaries.flat_map(|offset| offset.saturating_sub(40)..(offset + 260).min(file.len()));
    for offset in start.chain(near_boundaries).chain(file.len() - 100..file.len()) {
        assert!(open(&key, &file[..offset]).is_err(), "cut at {offset}");
    }
}

// Covers case 70 in docs/attacks.md.
#[test]
fn tampered_chunks_are_rejected() {
    let (key, recipient) = identity();
    let text = plain(&three_pieces());
    let file = sealed(&recipient, &text);
    let last_len = (text.len() % (64 << 10)) + 16;
    let body_start = file.len() - last_len - PIECE * (text.len() >> 16);
    let chunk = |n: usize| &file[body_start + n * PIECE..body_start + (n + 1) * PIECE];
    let rest = &file[body_start + 3 * PIECE..];
    assert_eq!(
        open(&key, &[&file[..body_start], chunk(0), chunk(1), chunk(2), rest].concat()),
        Ok(())
    );
    for (case, altered) in [
        ("swapped", [&file[..body_start], chunk(1), chunk(0), chunk(2), rest].concat()),
        ("left out", [&file[..body_start], chunk(0), chunk(2), rest].concat()),
        ("doubled", [&file[..body_start], chunk(0), chunk(0), chunk(1), chunk(2), rest].concat()),
        ("one extra byte", [file.as_slice(), &[0]].concat()),
        ("a second file appended", [file.as_slice(), file.as_slice()].concat()),
    ] {
        assert!(open(&key, &altered).is_err(), "{case}");
    }
    for offset in (0..file.len()).step_by(997) {
        let mut altered = file.clone();
        altered[offset] ^= 1;
        assert!(open(&key, &altered).is_err(), "byte {offset}");
    }
}

// Covers case 70 in docs/attacks.md.
#[test]
fn wrong_keys_and_foreign_files_give_specific_errors() {
    let (key, recipient) = identity();
    let (other, _) = identity();
    let file = sealed(&recipient, &plain(&[]));
    let open_error = |key: Key, file: &[u8]| key.open(file).err();
    let to_key = |key: &Zeroizing<Vec<u8>>| Key::new(key, &none()).ok().unwrap();
    assert!(matches!(open_error(to_key(&other), &file), Some(UnlockError::WrongKey)));
    assert!(matches!(open_error(to_key(&key), b"no such file"), Some(UnlockError::NotAge)));
    assert!(matches!(open_error(to_key(&key), b""), Some(UnlockError::NotAge)));
    let passphrase = Zeroizing::new(b"a long passphrase".to_vec());
    let passphrase = Key::new(&none(), &passphrase).ok().unwrap();
    assert!(matches!(open_error(passphrase, &file), Some(UnlockError::NeedsIdentity)));
    let foreign = sealed(&recipient, b"another text that was sealed for the same key");
    assert_eq!(
        open(&key, &foreign),
        Err("the file decrypts, but it is not a Coffer backup".to_owned())
    );
    let endless = [b"age-encryption.org/v1\n-> x ".as_slice(), &b"y".repeat(1 << 20)].concat();
    assert!(matches!(open_error(to_key(&key), &endless), Some(UnlockError::NotAge)));
}

#[test]
fn only_the_matching_passphrase_opens_a_backup() {
    let to_bytes = |text: &str| Zeroizing::new(text.as_bytes().to_vec());
    let lock = Lock::new(&[], &to_bytes("a long passphrase")).ok().unwrap();
    let mut out = lock.seal(Vec::new()).unwrap();
    out.write_all(&plain(&[])).unwrap();
    let file = out.finish().unwrap();
    let open = |text: &str| Key::new(&none(), &to_bytes(text)).ok().unwrap().open(file.as_slice());
    read(open("a long passphrase").ok().unwrap()).unwrap();
    assert!(matches!(open("another passphrase").err(), Some(UnlockError::WrongKey)));
    let (key, _) = identity();
    let identity = Key::new(&key, &none()).ok().unwrap();
    assert!(matches!(identity.open(file.as_slice()).err(), Some(UnlockError::NeedsPassphrase)));
    // The work factor is in the first stanza, and is checked before any decryption.
    let offset = file.windows(4).position(|window| window == b" 18\n").unwrap();
    let mut costly = file.clone();
    costly[offset + 1..offset + 3].copy_from_slice(b"30");
    let costly =
        Key::new(&none(), &to_bytes("a long passphrase")).ok().unwrap().open(costly.as_slice());
    assert!(matches!(costly.err(), Some(UnlockError::Work { asked: 30 })));
}

#[test]
fn encryption_requires_either_recipients_or_a_passphrase() {
    let (_, recipient) = identity();
    let to_bytes = |text: &str| Zeroizing::new(text.as_bytes().to_vec());
    for (recipients, passphrase, expected) in [
        (vec![], "", LockError::Nothing),
        (vec![], "eleven byte", LockError::Short),
        (vec![recipient.clone()], "a long passphrase", LockError::Both),
        (vec![recipient.clone(), "age1x".into()], "", LockError::Recipient { number: 2 }),
        (vec![recipient; 101], "", LockError::TooMany { count: 101 }),
    ] {
        let refused = Lock::new(&recipients, &to_bytes(passphrase)).err();
        assert_eq!(refused, Some(expected), "{recipients:?}");
    }
    let not_text = Zeroizing::new(vec![0xff; 12]);
    assert_eq!(Lock::new(&[], &not_text).err(), Some(LockError::NotText));
}

#[test]
fn decryption_requires_either_an_identity_or_a_passphrase() {
    let (key, _) = identity();
    let passphrase = Zeroizing::new(b"a long passphrase".to_vec());
    assert_eq!(Key::new(&none(), &none()).err(), Some(KeyError::Nothing));
    assert_eq!(Key::new(&key, &passphrase).err(), Some(KeyError::Both));
    for wrong in ["AGE-SECRET-KEY-1X\n", "# a comment alone\n"] {
        let wrong = Zeroizing::new(wrong.as_bytes().to_vec());
        assert_eq!(Key::new(&wrong, &none()).err(), Some(KeyError::Identity));
    }
}
