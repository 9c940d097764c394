//! The disk key file, which holds the keys that encrypt this node's other files in one or more
//! slots.
//!
//! ```text
//! magic "COFFDSK1" | version u16 | slots u16 | slot ... | SHA-256 of all preceding bytes
//! slot: kind u8 | reserved 3 = 0 | unlock key version u32 | nonce 24 | body 48
//! ```
//! Kind 0 is a plaintext key (32 bytes and 16 zeros). Autolock is off, so anyone who can read this
//! file can decrypt this node's disk. Kind 1 is a key sealed under the unlock key. All slots have
//! the same kind. New files use the key in the last slot, and earlier keys are kept as long as
//! older files need them. The digest detects corruption, not tampering.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use chacha20poly1305::Tag;
use coffer_core::keys::seal::wipe_stack;
use coffer_core::keys::unlock::UnlockKey;
use coffer_core::limits::DISK_KEYS_MAX;
use coffer_memory::{GuardError, Guarded};
use parking_lot::Mutex;
use ring::digest;
use zeroize::Zeroizing;

use super::seal::{FileError, FileFormat, array, decrypt, encrypt};

/// A cluster's unlock key and its version.
pub struct OpenedUnlockKey {
    pub key: UnlockKey,
    pub version: u32,
}

/// The file name in the cluster directory.
pub const NAME: &str = "disk.key";
/// Every node has this file, and reads it first, so its version is that of the state directory.
const FORMAT: FileFormat = FileFormat { magic: b"COFFDSK1", version: 2 };
/// How the file begins in a state directory of Coffer 0.10.
pub const HEAD_OF_0_10: &[u8] = b"COFFDSK1\x01\x00";
/// The offset of the number of slots.
const COUNT_AT: usize = 10;
const HEAD_BYTES: usize = 12;
const SLOT_BYTES: usize = 80;
/// The size of a slot's associated data: the kind, the reserved bytes and the unlock key version.
const SLOT_HEAD: usize = 8;
const DIGEST_BYTES: usize = 32;
const CLEAR: u8 = 0;
const LOCKED: u8 = 1;

/// The size of a disk key.
pub const KEY_BYTES: usize = 32;

/// The keys for this node's files, in guarded memory: the newest, and older ones that files may
/// still use. Keys can be added while files are being read and written, but are never replaced.
pub struct DiskKey {
    keys: Generations,
    /// The oldest generation stored in the file.
    first_kept: AtomicUsize,
    lock: Mutex<Option<Lock>>,
}

struct Generations {
    key: Guarded,
    next: OnceLock<Box<Self>>,
}

/// The unlock key that the file's slots are sealed under.
struct Lock {
    key: Guarded,
    version: u32,
}

/// A pending change, which must be written to disk before it is applied.
pub struct DiskKeyChange {
    /// The new contents of the file.
    pub file: Zeroizing<Vec<u8>>,
    next: Option<Box<Generations>>,
    first_kept: usize,
    lock: Option<Lock>,
}

/// A function that fills a new key with random bytes, or `None` if no key should be added.
pub type Fill<'a> = Option<&'a dyn Fn(&mut [u8])>;

/// A source of random nonces.
pub type Nonces<'a> = &'a mut dyn FnMut() -> [u8; 24];

fn expose_key(key: &Guarded) -> &[u8; KEY_BYTES] {
    key.expose().try_into().expect("a disk key is 32 bytes long")
}

impl Generations {
    fn new(fill: impl FnOnce(&mut [u8])) -> Result<Self, GuardError> {
        Ok(Self { key: Guarded::filled(KEY_BYTES, fill)?, next: OnceLock::new() })
    }

    fn iter(&self) -> impl Iterator<Item = &Self> {
        std::iter::successors(Some(self), |generation| generation.next.get().map(|next| &**next))
    }
}

impl Lock {
    fn new(key: &UnlockKey, version: u32) -> Result<Self, GuardError> {
        let key = Guarded::filled(KEY_BYTES, |bytes| bytes.copy_from_slice(key.expose()))?;
        Ok(Self { key, version })
    }
}

impl DiskKey {
    /// Creates a key from random bytes that `fill` writes in place.
    pub fn generate(fill: impl FnOnce(&mut [u8])) -> Result<Self, GuardError> {
        Ok(Self::from_generations(Generations::new(fill)?, None))
    }

    /// Like `generate`, but the key is sealed under an unlock key from the start.
    pub fn generate_locked(
        fill: impl FnOnce(&mut [u8]),
        unlock_key: &UnlockKey,
        version: u32,
    ) -> Result<Self, GuardError> {
        Ok(Self::from_generations(Generations::new(fill)?, Some(Lock::new(unlock_key, version)?)))
    }

    fn from_generations(keys: Generations, lock: Option<Lock>) -> Self {
        Self { keys, first_kept: AtomicUsize::new(0), lock: Mutex::new(lock) }
    }

    /// Returns the newest key's bytes.
    pub fn expose(&self) -> &[u8; KEY_BYTES] {
        let newest = self.keys.iter().last().expect("there is always at least one key");
        expose_key(&newest.key)
    }

    /// Returns all keys, newest first, with their generation numbers, which are local to this
    /// process.
    pub fn all(&self) -> Vec<(usize, &[u8; KEY_BYTES])> {
        let generations = self.keys.iter().enumerate();
        let mut keys: Vec<_> =
            generations.map(|(number, generation)| (number, expose_key(&generation.key))).collect();
        keys.reverse();
        keys
    }

    /// Returns the key of the given generation.
    pub fn generation(&self, number: usize) -> Option<&[u8; KEY_BYTES]> {
        self.keys.iter().nth(number).map(|generation| expose_key(&generation.key))
    }

    /// Returns the newest generation number.
    pub fn newest(&self) -> usize {
        self.keys.iter().count() - 1
    }

    /// Returns the oldest generation stored in the file.
    pub fn oldest_stored(&self) -> usize {
        self.first_kept.load(Ordering::Relaxed)
    }

    /// Returns whether the file is sealed under an unlock key.
    pub fn is_locked(&self) -> bool {
        self.lock.lock().is_some()
    }

    /// Returns whether the file is sealed under `key`.
    pub fn is_locked_under(&self, key: &UnlockKey) -> bool {
        self.lock.lock().as_ref().is_some_and(|lock| key.equals(lock.key.expose()))
    }

    /// Returns a copy of the unlock key that the file is sealed under.
    pub fn unlock_key(&self) -> Option<OpenedUnlockKey> {
        let lock = self.lock.lock();
        let Lock { key, version } = lock.as_ref()?;
        Some(OpenedUnlockKey { key: UnlockKey::new(expose_key(key)), version: *version })
    }

    /// Returns the version of the unlock key that the file is sealed under.
    pub fn unlock_version(&self) -> Option<u32> {
        self.lock.lock().as_ref().map(|lock| lock.version)
    }

    /// Encodes the file's current contents.
    pub fn to_file(&self, nonces: Nonces<'_>) -> Zeroizing<Vec<u8>> {
        self.encode_file(None, self.oldest_stored(), self.lock.lock().as_ref(), nonces)
    }

    /// Prepares a change that sets, replaces or removes the unlock key. The change also adds a disk
    /// key if `fill_next` is set and the file has a free slot.
    pub fn prepare_change(
        &self,
        unlock_key: Option<(&UnlockKey, u32)>,
        fill_next: Fill<'_>,
        nonces: Nonces<'_>,
    ) -> Result<DiskKeyChange, GuardError> {
        let lock = unlock_key.map(|(key, version)| Lock::new(key, version)).transpose()?;
        let first_kept = self.oldest_stored();
        let has_free_slot = self.newest() + 1 - first_kept < usize::from(DISK_KEYS_MAX);
        let next = fill_next.filter(|_| has_free_slot).map(Generations::new).transpose()?;
        let file = self.encode_file(next.as_ref(), first_kept, lock.as_ref(), nonces);
        Ok(DiskKeyChange { file, next: next.map(Box::new), first_kept, lock })
    }

    /// Prepares to remove the generations before `first` from the file.
    pub fn prepare_removal_before(
        &self,
        first: usize,
        nonces: Nonces<'_>,
    ) -> Result<DiskKeyChange, GuardError> {
        let first_kept = first.clamp(self.oldest_stored(), self.newest());
        let lock = self.lock.lock();
        let copy_lock = |lock: &Lock| {
            let fill = |bytes: &mut [u8]| bytes.copy_from_slice(lock.key.expose());
            Guarded::filled(KEY_BYTES, fill).map(|key| Lock { key, version: lock.version })
        };
        let lock_copy = lock.as_ref().map(copy_lock).transpose()?;
        let file = self.encode_file(None, first_kept, lock.as_ref(), nonces);
        Ok(DiskKeyChange { file, next: None, first_kept, lock: lock_copy })
    }

    /// Applies a change after its file has been written to disk.
    pub fn apply(&self, change: DiskKeyChange) {
        if let Some(next) = change.next {
            let newest = self.keys.iter().last().expect("there is always at least one key");
            assert!(newest.next.set(next).is_ok(), "disk key changes must not overlap");
        }
        self.first_kept.store(change.first_kept, Ordering::Relaxed);
        *self.lock.lock() = change.lock;
    }

    fn encode_file(
        &self,
        next: Option<&Generations>,
        first_kept: usize,
        lock: Option<&Lock>,
        nonces: Nonces<'_>,
    ) -> Zeroizing<Vec<u8>> {
        let keys: Vec<_> = self.keys.iter().skip(first_kept).chain(next).collect();
        let length = HEAD_BYTES + keys.len() * SLOT_BYTES + DIGEST_BYTES;
        let mut file = Zeroizing::new(Vec::with_capacity(length));
        file.extend_from_slice(FORMAT.magic);
        file.extend_from_slice(&FORMAT.version.to_le_bytes());
        let count = u16::try_from(keys.len()).expect("there are at most 64 keys");
        file.extend_from_slice(&count.to_le_bytes());
        for generation in keys {
            add_slot(&mut file, expose_key(&generation.key), lock, nonces);
        }
        let digest = digest::digest(&digest::SHA256, &file);
        file.extend_from_slice(digest.as_ref());
        file
    }

    /// Parses a file with plaintext keys.
    pub fn parse(file: &[u8]) -> Result<Self, DiskKeyError> {
        let slots = checked_slots(file)?;
        if kind(slots)? == LOCKED {
            return Err(DiskKeyError::Locked);
        }
        let keys = slots.as_chunks::<SLOT_BYTES>().0.iter();
        let keys = keys.map(|slot| Generations::new(|key| key.copy_from_slice(&slot[32..64])));
        Self::link_generations(keys.map(|key| key.map_err(DiskKeyError::from)), None)
    }

    /// Parses a file whose keys are sealed under an unlock key. The error does not reveal which
    /// slot failed.
    pub fn parse_locked(file: &[u8], unlock_key: &UnlockKey) -> Result<Self, DiskKeyError> {
        let slots = checked_slots(file)?;
        if kind(slots)? == CLEAR {
            return Err(DiskKeyError::NotLocked);
        }
        let version = u32::from_le_bytes(array(slots, 4));
        let keys = slots.as_chunks::<SLOT_BYTES>().0.iter().map(|slot| {
            let mut is_decrypted = false;
            let key =
                Generations::new(|key| is_decrypted = open_slot(slot, unlock_key.expose(), key))?;
            if is_decrypted { Ok(key) } else { Err(DiskKeyError::WrongKey) }
        });
        Self::link_generations(keys, Some(Lock::new(unlock_key, version)?))
    }

    /// Returns the version of a file's unlock key, or `None` if its keys are in plaintext.
    pub fn lock_version(file: &[u8]) -> Result<Option<u32>, DiskKeyError> {
        let slots = checked_slots(file)?;
        let is_locked = kind(slots)? == LOCKED;
        Ok(is_locked.then(|| u32::from_le_bytes(array(slots, 4))))
    }

    fn link_generations(
        keys: impl Iterator<Item = Result<Generations, DiskKeyError>>,
        lock: Option<Lock>,
    ) -> Result<Self, DiskKeyError> {
        let keys = keys.collect::<Result<Vec<_>, _>>()?;
        let linked = keys.into_iter().rev().reduce(|next, generation| Generations {
            next: OnceLock::from(Box::new(next)),
            ..generation
        });
        let empty_error = FileError::Length { file: NAME, offset: COUNT_AT };
        Ok(Self::from_generations(linked.ok_or(empty_error)?, lock))
    }
}

/// Validates the file's header and digest, and returns its slots.
fn checked_slots(file: &[u8]) -> Result<&[u8], DiskKeyError> {
    FORMAT.check(NAME, file, HEAD_BYTES + DIGEST_BYTES)?;

    let (body, digest) = file.split_at(file.len() - DIGEST_BYTES);
    if digest::digest(&digest::SHA256, body).as_ref() != digest {
        return Err(FileError::DoesNotOpen { file: NAME, offset: HEAD_BYTES }.into());
    }

    let count = u16::from_le_bytes(array(file, COUNT_AT));
    let is_complete = body.len() == HEAD_BYTES + usize::from(count) * SLOT_BYTES;
    if !is_complete || !(1..=DISK_KEYS_MAX).contains(&count) {
        return Err(FileError::Length { file: NAME, offset: COUNT_AT }.into());
    }
    Ok(&body[HEAD_BYTES..])
}

/// Returns the slots' kind, checking that they all have the same one.
fn kind(slots: &[u8]) -> Result<u8, DiskKeyError> {
    let first = slots[0];
    let is_valid = |slot: &[u8]| slot[0] == first && slot[1..4] == [0; 3] && first <= LOCKED;
    match slots.as_chunks::<SLOT_BYTES>().0.iter().position(|slot| !is_valid(slot)) {
        None => Ok(first),
        Some(index) => {
            let offset = HEAD_BYTES + index * SLOT_BYTES;
            Err(FileError::Content { file: NAME, offset }.into())
        }
    }
}

fn add_slot(
    file: &mut Zeroizing<Vec<u8>>,
    key: &[u8; KEY_BYTES],
    lock: Option<&Lock>,
    nonces: Nonces<'_>,
) {
    let start = file.len();
    let (kind, version) = lock.map_or((CLEAR, 0), |lock| (LOCKED, lock.version));
    file.extend_from_slice(&[kind, 0, 0, 0]);
    file.extend_from_slice(&version.to_le_bytes());
    let nonce = lock.map_or([0; 24], |_| nonces());
    file.extend_from_slice(&nonce);
    file.extend_from_slice(key);
    file.extend_from_slice(&[0; 16]);
    let Some(lock) = lock else { return };
    let (head, body) = file[start..].split_at_mut(SLOT_HEAD + 24);
    let (buffer, tag_bytes) = body.split_at_mut(KEY_BYTES);
    let tag = encrypt(expose_key(&lock.key), nonce, &associated_data(head), buffer);
    wipe_stack();
    tag_bytes.copy_from_slice(&tag);
}

/// Decrypts a slot into `key`, which is zeroed on failure.
fn open_slot(slot: &[u8], unlock_key: &[u8; KEY_BYTES], key: &mut [u8]) -> bool {
    key.copy_from_slice(&slot[32..64]);
    let nonce = array(slot, SLOT_HEAD);
    let tag = array::<16>(slot, 64);
    let is_decrypted = decrypt(unlock_key, nonce, &associated_data(slot), Tag::from(tag), key);
    wipe_stack();
    if !is_decrypted {
        key.fill(0);
    }
    is_decrypted
}

/// Returns a slot's associated data. It needs no cluster or node ID, because the files that hold
/// those IDs cannot be opened with another node's disk key.
fn associated_data(slot: &[u8]) -> Vec<u8> {
    [b"coffer disk key v1\0".as_slice(), &slot[..SLOT_HEAD]].concat()
}

/// An error from reading the disk key file.
#[derive(Debug, thiserror::Error)]
pub enum DiskKeyError {
    #[error(transparent)]
    File(#[from] FileError),
    #[error("{NAME}: the key is locked")]
    Locked,
    #[error("{NAME}: the key is not locked")]
    NotLocked,
    /// Matches Swarm's error message.
    #[error("cluster could not be unlocked: invalid key provided")]
    WrongKey,
    #[error("cannot allocate memory for the disk key")]
    Memory(#[from] GuardError),
}

/// Decrypts a file with the newest disk key, falling back to older keys.
pub fn try_each_key<T, E>(
    disk_key: &DiskKey,
    open: impl Fn(&[u8; 32]) -> Result<T, E>,
) -> Result<T, E> {
    let older = disk_key.all().into_iter().skip(1);
    older.fold(open(disk_key.expose()), |opened, (_, key)| {
        opened.or_else(|error| open(key).map_err(|_| error))
    })
}

#[cfg(test)]
mod tests;
