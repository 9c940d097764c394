//! Guarded memory for secrets. Each value gets its own pages, which are locked in RAM, excluded
//! from core dumps, wiped on fork and surrounded by guard pages.
//!
//! The kernel allows a process about 65,000 mappings and each value takes two, so values start to
//! share pages once there are very many.
//!
//! This does not hide values from root or from the process itself.

use std::collections::BTreeMap;
use std::io;
use std::ptr::NonNull;
use std::sync::Once;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::wipe;

/// The maximum number of pages cached for reuse.
const SPARES_MAX: usize = 32;

/// Once this many mappings exist, new values are stored in slots of shared mappings.
const OWN_PAGES_MAX: u64 = 8_192;
/// Slot sizes are the powers of two between these bounds.
const SLOT_BYTES_MIN: usize = 64;
const SLOT_BYTES_MAX: usize = 1 << 20;

/// The number of live guarded mappings.
static PAGES: AtomicU64 = AtomicU64::new(0);

/// Limits the warning about pages that the kernel refused to lock to one per process.
static UNLOCKED_WARNING: Once = Once::new();

/// An error from allocating guarded memory.
#[derive(Debug, thiserror::Error)]
#[error("cannot allocate {len} bytes of guarded memory")]
pub struct GuardError {
    len: usize,
    #[source]
    source: io::Error,
}

/// Secret bytes in guarded pages. The type deliberately has no `Debug`, `Clone` or comparison.
pub struct Guarded {
    /// Always `Some` until the value is dropped.
    allocation: Option<Allocation>,
    len: usize,
}

/// Zeroed memory for one value.
enum Allocation {
    Own(Pages),
    Shared(Slot),
}

/// A slice of shared pages, which are never unmapped.
struct Slot {
    pages: &'static Pages,
    offset: usize,
}

impl Allocation {
    fn allocate(len: usize) -> io::Result<Self> {
        if PAGES.load(Ordering::Relaxed) < OWN_PAGES_MAX || len > SLOT_BYTES_MAX {
            return Pages::allocate(len).map(Self::Own);
        }
        let size = slot_bytes(len);
        let mut slots_by_size = free_slots();
        let free = slots_by_size.entry(size).or_default();
        if free.is_empty() {
            let pages: &Pages = Box::leak(Box::new(Pages::allocate(SLOT_BYTES_MAX.max(4 * size))?));
            free.extend((0..pages.body_len()).step_by(size).map(|offset| Slot { pages, offset }));
        }
        free.pop().map(Self::Shared).ok_or_else(|| io::ErrorKind::OutOfMemory.into())
    }

    fn pages(&self) -> &Pages {
        match self {
            Self::Own(pages) => pages,
            Self::Shared(slot) => slot.pages,
        }
    }

    fn bytes(&self) -> *mut u8 {
        let offset = if let Self::Shared(slot) = self { slot.offset } else { 0 };
        self.pages().bytes.as_ptr().wrapping_add(offset)
    }
}

fn slot_bytes(len: usize) -> usize {
    len.max(SLOT_BYTES_MIN).next_power_of_two()
}

/// Returns the free slots, keyed by size. Every free slot is zeroed.
fn free_slots() -> MutexGuard<'static, BTreeMap<usize, Vec<Slot>>> {
    static FREE: Mutex<BTreeMap<usize, Vec<Slot>>> = Mutex::new(BTreeMap::new());
    FREE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Guarded {
    /// Allocates `len` zeroed bytes and calls `fill` to write the secret in place.
    pub fn filled(len: usize, fill: impl FnOnce(&mut [u8])) -> Result<Self, GuardError> {
        let allocation = Allocation::allocate(len).map_err(|source| GuardError { len, source })?;
        let bytes = allocation.bytes();
        // Construct the guard first, so that partial contents are wiped if `fill` panics.
        let guarded = Self { allocation: Some(allocation), len };
        // SAFETY: the allocation has at least `len` readable, writable, zeroed bytes, and we have
        // exclusive access.
        fill(unsafe { std::slice::from_raw_parts_mut(bytes, len) });
        Ok(guarded)
    }

    /// Copies bytes into guarded memory. The caller is responsible for wiping the original.
    pub fn copy_of(bytes: &[u8]) -> Result<Self, GuardError> {
        Self::filled(bytes.len(), |buffer| buffer.copy_from_slice(bytes))
    }

    /// Returns the secret bytes.
    pub fn expose(&self) -> &[u8] {
        let Some(allocation) = &self.allocation else { return &[] };
        // SAFETY: `filled` initialized these `len` bytes, and they live as long as `self`.
        unsafe { std::slice::from_raw_parts(allocation.bytes(), self.len) }
    }

    /// Returns the length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Returns whether the value is empty.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns `false` if the kernel refused to lock the pages.
    pub fn is_locked(&self) -> bool {
        self.allocation.as_ref().is_some_and(|allocation| allocation.pages().locked)
    }
}

impl Drop for Guarded {
    fn drop(&mut self) {
        let Some(allocation) = self.allocation.take() else { return };
        // SAFETY: we own these `len` writable bytes, and no others were ever written.
        unsafe { wipe(allocation.bytes(), self.len) };
        match allocation {
            Allocation::Own(pages) => pages.recycle(),
            Allocation::Shared(slot) => {
                free_slots().entry(slot_bytes(self.len)).or_default().push(slot);
            }
        }
    }
}

/// A guarded mapping. It is zeroed whenever it holds no secret.
struct Pages {
    /// The start of the mapping, which is the first guard page.
    map: NonNull<u8>,
    map_len: usize,
    /// The start of the usable bytes, one page after `map`.
    bytes: NonNull<u8>,
    locked: bool,
}

// SAFETY: the pages, or each of their slots, belong to one `Guarded` and are read-only once it has
// been constructed.
unsafe impl Send for Pages {}
// SAFETY: as above; `expose` only allows shared, read-only access.
unsafe impl Sync for Pages {}

impl Pages {
    /// Returns pages for `len` bytes, reusing a cached page if possible.
    fn allocate(len: usize) -> io::Result<Self> {
        let page_size = page_bytes();
        let body_len = len.max(1).checked_next_multiple_of(page_size);
        if body_len == Some(page_size)
            && let Some(spare) = spares().pop()
        {
            return Ok(spare);
        }
        let map_len = body_len.and_then(|body_len| body_len.checked_add(2 * page_size));
        let map_len = map_len.ok_or(io::ErrorKind::OutOfMemory)?;
        let map = reserve(map_len)?;
        // SAFETY: `map` is longer than one page.
        let bytes = unsafe { map.add(page_size) };
        // If a later step fails, dropping `pages` unmaps the memory.
        let mut pages = Self { map, map_len, bytes, locked: false };
        PAGES.fetch_add(1, Ordering::Relaxed);
        pages.make_accessible()?;
        Ok(pages)
    }

    /// Returns the number of bytes between the guard pages.
    fn body_len(&self) -> usize {
        self.map_len - 2 * page_bytes()
    }

    /// Makes the body writable, hides it from core dumps and child processes, and tries to lock it.
    fn make_accessible(&mut self) -> io::Result<()> {
        let start = self.bytes.as_ptr().cast();
        let body_len = self.body_len();
        // SAFETY: the range lies inside our own map.
        if unsafe { libc::mprotect(start, body_len, libc::PROT_READ | libc::PROT_WRITE) } != 0 {
            return Err(io::Error::last_os_error());
        }

        for advice in [libc::MADV_DONTDUMP, libc::MADV_WIPEONFORK] {
            // SAFETY: as above. This advice does not change the memory's contents in this process.
            if unsafe { libc::madvise(start, body_len, advice) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }

        self.locked = self.lock();
        if !self.locked {
            // Free the cached pages and retry, because they may be using up the memlock limit.
            spares().clear();
            self.locked = self.lock();
        }
        if !self.locked {
            UNLOCKED_WARNING.call_once(|| {
                tracing::warn!(
                    "the memlock limit is used up, so some keys or values might be swapped: raise \
                     it (LimitMEMLOCK=infinity in the unit) or turn swap off"
                );
            });
        }
        Ok(())
    }

    fn lock(&self) -> bool {
        // SAFETY: the range lies inside our own map.
        unsafe { libc::mlock(self.bytes.as_ptr().cast(), self.body_len()) == 0 }
    }

    /// Caches a single-page mapping for reuse, unless the cache is full.
    fn recycle(self) {
        if self.locked && self.body_len() == page_bytes() {
            let mut spares = spares();
            if spares.len() < SPARES_MAX {
                spares.push(self);
            }
        }
    }
}

impl Drop for Pages {
    fn drop(&mut self) {
        PAGES.fetch_sub(1, Ordering::Relaxed);
        // SAFETY: `reserve` created the mapping with this length, and nothing refers to it anymore.
        unsafe { libc::munmap(self.map.as_ptr().cast(), self.map_len) };
    }
}

/// Returns the cache of unused mappings. The cache exists because creating and locking a new
/// mapping takes six system calls.
fn spares() -> MutexGuard<'static, Vec<Pages>> {
    static SPARES: Mutex<Vec<Pages>> = Mutex::new(Vec::new());
    SPARES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reserves `len` bytes of address space with no access permissions.
fn reserve(len: usize) -> io::Result<NonNull<u8>> {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
    // SAFETY: this creates a new private mapping at an address that the kernel chooses.
    let map = unsafe { libc::mmap(std::ptr::null_mut(), len, libc::PROT_NONE, flags, -1, 0) };
    if map == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    NonNull::new(map.cast()).ok_or_else(|| io::ErrorKind::OutOfMemory.into())
}

fn page_bytes() -> usize {
    // SAFETY: `sysconf` only reads a configuration value.
    let bytes = unsafe { libc::sysconf(libc::_SC_PAGESIZE) };
    usize::try_from(bytes).unwrap_or(4096)
}

#[cfg(test)]
mod tests {
    use super::*;
    use static_assertions::assert_not_impl_any;

    assert_not_impl_any!(Guarded: Clone, Copy, std::fmt::Debug, std::fmt::Display, PartialEq);

    #[test]
    fn values_of_any_length_round_trip() {
        for len in [0, 1, 64, 4095, 4096, 4097, 511_999] {
            let guarded = Guarded::filled(len, |bytes| bytes.fill(0x5a)).unwrap();
            assert_eq!(guarded.len(), len, "length {len}");
            assert!(guarded.expose().iter().all(|byte| *byte == 0x5a), "length {len}");
            assert_eq!(guarded.is_empty(), len == 0, "length {len}");
        }
    }

    /// Allocates a one-page value and asserts that its memory was zeroed.
    fn allocate_zeroed() -> Guarded {
        let fill = |bytes: &mut [u8]| {
            assert!(bytes.iter().all(|byte| *byte == 0));
            bytes.fill(0x5a);
        };
        Guarded::filled(page_bytes(), fill).unwrap()
    }

    #[test]
    fn reused_pages_are_zeroed_and_the_cache_is_bounded() {
        for _ in 0..3 {
            let values: Vec<_> = (0..SPARES_MAX + 3).map(|_| allocate_zeroed()).collect();
            drop(values);
            assert!(spares().len() <= SPARES_MAX);
        }
    }

    #[test]
    fn oversized_allocation_fails() {
        assert!(Guarded::filled(usize::MAX, |_| ()).is_err());
    }

    // Covers case 37 in docs/attacks.md.
    #[test]
    fn pages_are_excluded_from_dumps_and_wiped_on_fork() {
        let guarded = Guarded::filled(10, |bytes| bytes.fill(1)).unwrap();
        let start = format!("{:x}-", guarded.expose().as_ptr() as usize);
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let mut lines = maps.lines().skip_while(|line| !line.starts_with(&start));
        let flags = lines.find(|line| line.starts_with("VmFlags:")).unwrap();
        for flag in [" dd", " wf"] {
            assert!(flags.contains(flag), "{flag} in {flags}");
        }
        assert_eq!(flags.contains(" lo"), guarded.is_locked(), "{flags}");
    }
}
