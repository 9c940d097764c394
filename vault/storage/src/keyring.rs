//! The keyring, which holds the data keys by epoch in guarded memory. Its file is sealed under the
//! disk key.
//!
//! The file body is `count u32 | (epoch u32 | key 32) ...`, in ascending epoch order.

use std::collections::BTreeMap;
use std::sync::Arc;

use coffer_core::keys::seal::{DataKey, Epoch, KEY_BYTES, KeyDigest, wipe_stack};
use coffer_memory::{GuardError, Guarded};
use ring::hmac;
use zeroize::Zeroizing;

use super::seal::{FileError, FileFormat, array, open_file, seal_file};

/// Copies of data keys by epoch, for transfer between managers.
pub type ExportedKeys = BTreeMap<Epoch, Zeroizing<[u8; KEY_BYTES]>>;

/// The file name in the cluster directory.
pub const NAME: &str = "keyring";
const FORM: FileFormat = FileFormat { magic: b"COFFRNG1", version: 1 };
const ENTRY_BYTES: usize = 4 + KEY_BYTES;

/// An epoch that is never assigned to a key, so any value sealed under it is rejected.
const INVALID_EPOCH: Epoch = Epoch(0);
/// The maximum plausible gap between a key's epoch and the epoch in use. It allows for 16
/// unfinished rotations that each skip the maximum number of epochs.
const LEAD_MAX: u32 = 16 << u16::BITS;
/// The label that is hashed together with the epoch in a key's digest.
const DIGEST_LABEL: &[u8] = b"coffer data key";

/// Returns a digest that uniquely identifies a data key.
pub fn key_digest(key: DataKey<'_>) -> KeyDigest {
    let digest = mac(key);
    wipe_stack();
    digest
}

/// Computes a key's digest. This function must not be inlined, because `wipe_stack` cannot wipe its
/// caller's own frame.
#[inline(never)]
fn mac(key: DataKey<'_>) -> KeyDigest {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key.bytes));
    context.update(DIGEST_LABEL);
    context.update(&key.epoch.0.to_le_bytes());
    let mut digest = [0; 32];
    digest.copy_from_slice(context.sign().as_ref());
    KeyDigest(digest)
}

/// All data keys that values may still be sealed under.
pub struct Keyring {
    /// The keys, ordered by epoch. There is always at least one.
    keys: Vec<(Epoch, Arc<Guarded>)>,
}

/// An error from loading the keyring.
#[derive(Debug, thiserror::Error)]
pub enum KeyringError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("cannot allocate memory for the data keys")]
    Memory(#[from] GuardError),
}

impl Keyring {
    /// Creates a keyring with one key, whose random bytes `fill` writes in place.
    pub fn with_first_key(fill: impl FnOnce(&mut [u8])) -> Result<Self, GuardError> {
        Ok(Self { keys: vec![(Epoch(1), Arc::new(Guarded::filled(KEY_BYTES, fill)?))] })
    }

    /// Returns an unused epoch after `in_use`, skipping `skip` numbers. The result is also higher
    /// than the epochs of keys from earlier leaders. Implausibly high epochs are ignored, because
    /// any member can send keys and could otherwise exhaust the range.
    pub fn next_epoch(&self, in_use: Epoch, skip: u16) -> Option<Epoch> {
        let plausible = self.epochs().filter(|epoch| epoch.0.saturating_sub(in_use.0) <= LEAD_MAX);
        let first = plausible.fold(in_use, Epoch::max).0.checked_add(1 + u32::from(skip))?;
        (first..=u32::MAX).map(Epoch).find(|epoch| self.key(*epoch).is_none())
    }

    /// Returns a copy with a new key for `epoch`, whose bytes `fill` writes in place.
    pub fn with_key(&self, epoch: Epoch, fill: impl FnOnce(&mut [u8])) -> Result<Self, GuardError> {
        let mut keys = self.keys.clone();
        keys.retain(|(key_epoch, _)| *key_epoch != epoch);
        keys.push((epoch, Arc::new(Guarded::filled(KEY_BYTES, fill)?)));
        keys.sort_by_key(|(key_epoch, _)| *key_epoch);
        Ok(Self { keys })
    }

    /// Builds a keyring from another manager's keys. Returns `None` if there are none.
    pub fn from_keys(keys: &ExportedKeys) -> Result<Option<Self>, GuardError> {
        let mut entries = Vec::with_capacity(keys.len());
        for (epoch, key) in keys {
            let guarded = Guarded::filled(KEY_BYTES, |bytes| bytes.copy_from_slice(&**key))?;
            entries.push((*epoch, Arc::new(guarded)));
        }
        Ok((!entries.is_empty()).then_some(Self { keys: entries }))
    }

    /// Returns a copy without the keys before `epoch`. The newest key is always kept.
    #[must_use]
    pub fn without_epochs_before(&self, epoch: Epoch) -> Self {
        let epoch = epoch.min(self.newest().epoch);
        let remaining = self.keys.iter().filter(|(key_epoch, _)| *key_epoch >= epoch);
        Self { keys: remaining.map(|(key_epoch, key)| (*key_epoch, Arc::clone(key))).collect() }
    }

    /// Returns all epochs in ascending order.
    pub fn epochs(&self) -> impl Iterator<Item = Epoch> {
        self.keys.iter().map(|(epoch, _)| *epoch)
    }

    /// Returns the key to seal with while `epoch` is in use. Newer keys are ignored, because too
    /// few managers may have them. If the right key has not arrived yet, returns an older one, and
    /// values sealed with it are rejected.
    pub fn sealing_key(&self, (epoch, digest): (Epoch, Option<KeyDigest>)) -> DataKey<'_> {
        let is_usable = |key_epoch: Epoch| key_epoch != epoch || self.has((epoch, digest));
        let entry =
            self.keys.iter().rfind(|(key_epoch, _)| *key_epoch <= epoch && is_usable(*key_epoch));
        let first = || self.keys.first().expect("a keyring is never empty");
        let (key_epoch, key) = entry.unwrap_or_else(first);
        let epoch = if is_usable(*key_epoch) { *key_epoch } else { INVALID_EPOCH };
        DataKey { epoch, bytes: expose_key(key) }
    }

    /// Returns whether the keyring has a key for the epoch that matches the digest.
    pub fn has(&self, (epoch, digest): (Epoch, Option<KeyDigest>)) -> bool {
        let actual = self.key(epoch).map(key_digest);
        actual.is_some_and(|actual| digest.is_none_or(|expected| expected == actual))
    }

    /// Returns a copy in which `key` replaces the key for `epoch`.
    pub(crate) fn with_replaced(
        &self,
        epoch: Epoch,
        key: &[u8; KEY_BYTES],
    ) -> Result<Self, GuardError> {
        self.with_key(epoch, |bytes| bytes.copy_from_slice(key))
    }

    /// Returns the key with the highest epoch. That key is not necessarily active, now or later.
    pub fn newest(&self) -> DataKey<'_> {
        let (epoch, key) = self.keys.last().expect("a keyring is never empty");
        DataKey { epoch: *epoch, bytes: expose_key(key) }
    }

    /// Returns the key for an epoch, if it has not been destroyed.
    pub fn key(&self, epoch: Epoch) -> Option<DataKey<'_>> {
        let (epoch, key) = self.keys.iter().find(|(key_epoch, _)| *key_epoch == epoch)?;
        Some(DataKey { epoch: *epoch, bytes: expose_key(key) })
    }

    /// Encodes and seals the keyring file. The nonce must be random.
    pub fn to_file(&self, disk_key: &[u8; 32], context: &[u8], nonce: [u8; 24]) -> Vec<u8> {
        seal_file(FORM, disk_key, nonce, context, &self.danger_to_body())
    }

    /// Returns the plaintext file body, for callers that encrypt it themselves.
    pub fn danger_to_body(&self) -> Zeroizing<Vec<u8>> {
        let mut body = Zeroizing::new(Vec::with_capacity(4 + self.keys.len() * ENTRY_BYTES));
        let count = u32::try_from(self.keys.len()).expect("the number of epochs fits in 32 bits");
        body.extend_from_slice(&count.to_le_bytes());
        for (epoch, key) in &self.keys {
            body.extend_from_slice(&epoch.0.to_le_bytes());
            body.extend_from_slice(key.expose());
        }
        body
    }

    /// Decrypts and parses the keyring file.
    pub fn parse(disk_key: &[u8; 32], context: &[u8], file: &[u8]) -> Result<Self, KeyringError> {
        Self::from_body(&open_file(NAME, FORM, disk_key, context, file)?)
    }

    /// Parses the plaintext file body.
    pub fn from_body(body: &[u8]) -> Result<Self, KeyringError> {
        let content_error = FileError::Content { file: NAME, offset: 40 };
        if body.len() < 4 + ENTRY_BYTES || !(body.len() - 4).is_multiple_of(ENTRY_BYTES) {
            return Err(content_error.into());
        }
        let count = u32::from_le_bytes(array(body, 0));
        let mut keys: Vec<(Epoch, Arc<Guarded>)> = Vec::new();
        for entry in body[4..].as_chunks::<ENTRY_BYTES>().0 {
            let epoch = Epoch(u32::from_le_bytes(array(entry, 0)));
            if keys.last().is_some_and(|(previous, _)| *previous >= epoch) {
                return Err(content_error.into());
            }
            let key = Guarded::filled(KEY_BYTES, |key| key.copy_from_slice(&entry[4..]))?;
            keys.push((epoch, Arc::new(key)));
        }
        if u32::try_from(keys.len()).ok() != Some(count) {
            return Err(content_error.into());
        }
        Ok(Self { keys })
    }
}

fn expose_key(key: &Guarded) -> &[u8; KEY_BYTES] {
    key.expose().try_into().expect("data keys are 32 bytes long")
}

#[cfg(test)]
mod tests {
    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(Keyring: Clone, std::fmt::Debug, std::fmt::Display, PartialEq);

    // Covers case 33 in docs/attacks.md.
    #[test]
    fn epochs_are_appended_and_dropped_oldest_first() {
        let ring = Keyring::with_first_key(|key| key.fill(1)).unwrap();
        let ring = ring.with_key(Epoch(2), |key| key.fill(2)).unwrap();
        assert_eq!(ring.newest().bytes, &[2; 32]);
        assert_eq!(ring.epochs().collect::<Vec<_>>(), [Epoch(1), Epoch(2)]);
        let ring = ring.without_epochs_before(Epoch(2));
        assert_eq!(ring.epochs().collect::<Vec<_>>(), [Epoch(2)]);
        let ring = ring.without_epochs_before(Epoch(9));
        assert_eq!(ring.epochs().collect::<Vec<_>>(), [Epoch(2)], "the newest key is always kept");
    }

    #[test]
    fn next_epoch_is_always_unused() {
        let ring = |epochs: &[u32]| {
            let keys = epochs.iter().map(|epoch| (Epoch(*epoch), Zeroizing::new([1; KEY_BYTES])));
            Keyring::from_keys(&keys.collect()).unwrap().unwrap()
        };
        let limit = 1 + LEAD_MAX;
        for (epochs, skip, expected) in [
            (&[1][..], 0, 2),
            (&[1], 4, 6),
            (&[1, 9], 0, 10),
            (&[1, u32::MAX], 0, 2),
            (&[1, limit, limit + 1, limit + 2], 0, limit + 3),
        ] {
            assert_eq!(
                ring(epochs).next_epoch(Epoch(1), skip),
                Some(Epoch(expected)),
                "{epochs:?}"
            );
        }
        assert_eq!(ring(&[u32::MAX]).next_epoch(Epoch(u32::MAX), 0), None);
    }

    #[test]
    fn key_is_not_used_before_its_epoch() {
        let first = Keyring::with_first_key(|key| key.fill(1)).unwrap();
        let ring = first.with_key(Epoch(6), |key| key.fill(2)).unwrap();
        for (in_use, expected) in [(1, 1), (5, 1), (6, 6), (7, 6)] {
            assert_eq!(ring.sealing_key((Epoch(in_use), None)).epoch, Epoch(expected), "{in_use}");
        }
        assert_eq!(
            ring.without_epochs_before(Epoch(6)).sealing_key((Epoch(1), None)).epoch,
            Epoch(6)
        );
    }

    // Covers case 27 in docs/attacks.md.
    #[test]
    fn keyring_round_trips_and_rejects_corruption() {
        let ring = Keyring::with_first_key(|key| key.fill(5)).unwrap();
        let file = ring.to_file(&[1; 32], b"here", [2; 24]);
        coffer_testkit::assert_golden("keyring", &file);
        let parsed = Keyring::parse(&[1; 32], b"here", &file).ok().unwrap();
        assert_eq!(parsed.newest().bytes, &[5; 32]);
        assert!(parsed.key(Epoch(1)).is_some());
        assert!(parsed.key(Epoch(2)).is_none());
        for offset in 0..file.len() {
            let mut altered = file.clone();
            altered[offset] ^= 1;
            assert!(Keyring::parse(&[1; 32], b"here", &altered).is_err(), "byte {offset}");
        }
        assert!(Keyring::parse(&[1; 32], b"there", &file).is_err());
    }

    #[test]
    fn key_with_wrong_digest_is_unused_until_replaced() {
        let ring = Keyring::with_first_key(|key| key.fill(1)).unwrap();
        let ring = ring.with_key(Epoch(6), |key| key.fill(2)).unwrap();
        let other = ring.with_replaced(Epoch(6), &[3; KEY_BYTES]).unwrap();
        let digest = |ring: &Keyring| ring.key(Epoch(6)).map(key_digest);
        let active_key = (Epoch(6), digest(&ring));
        assert!(ring.has(active_key) && ring.has((Epoch(6), None)) && !other.has(active_key));
        assert_eq!(ring.sealing_key(active_key).epoch, Epoch(6));
        // With the wrong key, sealing falls back to an older epoch, which the cluster rejects.
        assert_eq!(other.sealing_key(active_key).epoch, Epoch(1));
        assert_eq!(
            other.without_epochs_before(Epoch(6)).sealing_key(active_key).epoch,
            INVALID_EPOCH
        );
        let repaired = other.with_replaced(Epoch(6), &[2; KEY_BYTES]).unwrap();
        assert_eq!(repaired.sealing_key(active_key).epoch, Epoch(6));
        assert_eq!(repaired.epochs().collect::<Vec<_>>(), [Epoch(1), Epoch(6)]);
        let same_key = DataKey { epoch: Epoch(7), bytes: &[2; KEY_BYTES] };
        assert_ne!(Some(key_digest(same_key)), digest(&ring), "the digest covers the epoch");
    }
}
