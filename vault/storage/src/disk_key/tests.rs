//! Tests the disk key file, both plaintext and locked.

use static_assertions::assert_not_impl_any;

use super::*;

assert_not_impl_any!(DiskKey: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

fn nonces() -> impl FnMut() -> [u8; 24] {
    let mut next = 0;
    move || {
        next += 1;
        [next; 24]
    }
}

fn unlock_key(n: u8) -> UnlockKey {
    UnlockKey::new(&[n; 32])
}

fn locked(n: u8) -> DiskKey {
    DiskKey::generate_locked(|bytes| bytes.fill(7), &unlock_key(n), 5).unwrap()
}

// Covers case 27 in docs/attacks.md.
#[test]
fn corrupted_or_truncated_file_is_rejected() {
    let key = DiskKey::generate(|bytes| bytes.fill(7)).unwrap();
    let file = key.to_file(&mut nonces());
    coffer_testkit::assert_golden("disk-key", &file);
    assert_eq!(DiskKey::parse(&file).ok().unwrap().expose(), &[7; 32]);
    for offset in 0..file.len() {
        let mut altered = file.to_vec();
        altered[offset] ^= 1;
        let refused = DiskKey::parse(&altered).err().unwrap();
        assert!(refused.to_string().starts_with("disk.key: "), "byte {offset}: {refused}");
        assert!(DiskKey::parse(&file[..offset]).is_err(), "truncated at {offset}");
    }
}

// Covers case 34 in docs/attacks.md.
#[test]
fn locked_file_opens_only_with_its_unlock_key() {
    let file = locked(1).to_file(&mut nonces());
    coffer_testkit::assert_golden("disk-key-locked", &file);
    assert!(!file.windows(8).any(|part| part == [7; 8]), "the key must not appear in plaintext");
    let parsed = DiskKey::parse_locked(&file, &unlock_key(1)).ok().unwrap();
    assert_eq!(parsed.expose(), &[7; 32]);
    assert!(parsed.is_locked_under(&unlock_key(1)) && !parsed.is_locked_under(&unlock_key(2)));
    assert_eq!(DiskKey::lock_version(&file).unwrap(), Some(5));
    assert!(matches!(DiskKey::parse(&file), Err(DiskKeyError::Locked)));
    let error = DiskKey::parse_locked(&file, &unlock_key(2)).err().unwrap();
    assert_eq!(error.to_string(), "cluster could not be unlocked: invalid key provided");
    let plaintext = DiskKey::generate(|bytes| bytes.fill(7)).unwrap().to_file(&mut nonces());
    let refused = DiskKey::parse_locked(&plaintext, &unlock_key(1));
    assert!(matches!(refused, Err(DiskKeyError::NotLocked)));
}

/// Recomputes the digest of a modified file.
fn with_digest(mut file: Vec<u8>) -> Vec<u8> {
    file.truncate(file.len() - DIGEST_BYTES);
    let digest = digest::digest(&digest::SHA256, &file);
    file.extend_from_slice(digest.as_ref());
    file
}

// Covers case 34 in docs/attacks.md.
#[test]
fn tampered_slot_is_rejected_despite_valid_digest() {
    let file = locked(1).to_file(&mut nonces());
    for offset in HEAD_BYTES..HEAD_BYTES + SLOT_BYTES {
        let mut altered = file.to_vec();
        altered[offset] ^= 0x10;
        let altered = with_digest(altered);
        assert!(DiskKey::parse_locked(&altered, &unlock_key(1)).is_err(), "byte {offset}");
        assert!(DiskKey::parse(&altered).is_err(), "byte {offset}");
    }
    // Mix a locked slot and a plaintext slot in one file.
    let plaintext = DiskKey::generate(|bytes| bytes.fill(7)).unwrap().to_file(&mut nonces());
    let mut mixed = file[..HEAD_BYTES + SLOT_BYTES].to_vec();
    mixed[10] = 2;
    mixed.extend_from_slice(&plaintext[HEAD_BYTES..]);
    assert!(DiskKey::parse(&with_digest(mixed.clone())).is_err());
    assert!(DiskKey::parse_locked(&with_digest(mixed), &unlock_key(1)).is_err());
}

#[test]
fn disk_keys_can_be_added_and_removed() {
    let key = DiskKey::generate(|bytes| bytes.fill(1)).unwrap();
    let fill = |bytes: &mut [u8]| bytes.fill(2);
    let change = key.prepare_change(Some((&unlock_key(9), 1)), Some(&fill), &mut nonces()).unwrap();
    assert_eq!(
        (key.expose(), key.is_locked()),
        (&[1; 32], false),
        "nothing changes until the change is applied"
    );
    let file = change.file.clone();
    key.apply(change);
    let parsed = DiskKey::parse_locked(&file, &unlock_key(9)).ok().unwrap();
    for disk_key in [&key, &parsed] {
        assert_eq!((disk_key.expose(), disk_key.newest()), (&[2; 32], 1));
        assert_eq!(disk_key.all(), [(1, &[2; 32]), (0, &[1; 32])]);
        assert_eq!((disk_key.generation(0), disk_key.generation(2)), (Some(&[1; 32]), None));
        assert!(disk_key.is_locked());
    }
    let change = parsed.prepare_removal_before(1, &mut nonces()).unwrap();
    let file = change.file.clone();
    parsed.apply(change);
    assert_eq!((parsed.oldest_stored(), parsed.newest()), (1, 1));
    let reparsed = DiskKey::parse_locked(&file, &unlock_key(9)).ok().unwrap();
    assert_eq!(reparsed.all(), [(0, &[2; 32])]);
    let change = reparsed.prepare_change(None, None, &mut nonces()).unwrap();
    assert_eq!(DiskKey::parse(&change.file).ok().unwrap().expose(), &[2; 32]);
}

#[test]
fn key_count_is_capped() {
    let key = DiskKey::generate(|bytes| bytes.fill(0)).unwrap();
    let fill = |bytes: &mut [u8]| bytes.fill(1);
    for _ in 0..2 * DISK_KEYS_MAX {
        key.apply(key.prepare_change(None, Some(&fill), &mut nonces()).unwrap());
    }
    let file = key.to_file(&mut nonces());
    assert_eq!(key.newest() + 1, usize::from(DISK_KEYS_MAX));
    assert_eq!(DiskKey::parse(&file).ok().unwrap().newest(), key.newest());
}
