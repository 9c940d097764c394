//! The global allocator, which wipes every block before freeing it. It uses jemalloc, or the system
//! allocator for sizes where that wastes less memory.
//!
//! This catches copies made by libraries, such as transport buffers and decoded messages, which our
//! own types cannot wipe. It does not lock pages.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

#[cfg(all(feature = "jemalloc", target_env = "gnu"))]
use tikv_jemallocator::Jemalloc;
// Neither an unoptimized build nor the client for macOS and musl needs jemalloc's speed.
#[cfg(not(all(feature = "jemalloc", target_env = "gnu")))]
use std::alloc::System as Jemalloc;

use crate::wipe;

/// An allocator that wipes each block when it is freed or moved.
pub struct WipingAllocator;

/// One shard of the live byte count, on its own cache line. A shard can wrap around if one thread
/// frees another's blocks, so only the sum is meaningful.
#[repr(align(128))]
struct Counter(AtomicUsize);

static LIVE_BYTES: [Counter; 16] = [const { Counter(AtomicUsize::new(0)) }; 16];

impl WipingAllocator {
    /// Returns the total size of the blocks that are in use. Unlike the resident size, it does not
    /// depend on fragmentation or on the allocators' caches.
    pub fn live_bytes() -> usize {
        LIVE_BYTES.iter().map(|shard| shard.0.load(Relaxed)).fold(0, usize::wrapping_add)
    }
}

/// Returns the counter for the current thread, so that threads rarely contend for one.
fn live_counter() -> &'static AtomicUsize {
    thread_local!(static ANCHOR: u8 = const { 0 });
    // Thread-local storage is next to the thread's 2 MiB stack, so the index usually differs.
    let address = ANCHOR.with(|anchor| std::ptr::from_ref(anchor).addr());
    &LIVE_BYTES[(address >> 21) % LIVE_BYTES.len()].0
}

fn record_allocation(block: *mut u8, layout: Layout) -> *mut u8 {
    if !block.is_null() {
        live_counter().fetch_add(layout.size(), Relaxed);
    }
    block
}

/// The underlying allocator for a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heap {
    /// jemalloc, which is fast because each thread caches free blocks. It rounds sizes up to one of
    /// four size classes per power of two.
    Jemalloc,
    /// The C library's allocator, which rounds sizes up to a multiple of 16 bytes.
    System,
}

impl Heap {
    /// Chooses an allocator from the layout only, so that a block is always freed by the one that
    /// allocated it.
    ///
    /// A sealed value is often slightly longer than a power of two, and jemalloc would waste up to
    /// a quarter of its size for the secret's whole lifetime.
    fn for_layout(layout: Layout) -> Self {
        let size = layout.size();
        if !(SYSTEM_SIZES.contains(&size) && layout.align() <= SYSTEM_ALIGNMENT) {
            return Self::Jemalloc;
        }
        let step = size.next_power_of_two() / 8;
        let unused = size.next_multiple_of(step) - size;
        if unused * UNUSED_SHARE > size { Self::System } else { Self::Jemalloc }
    }
}

/// The sizes for which the system allocator is considered. Smaller blocks waste little, and larger
/// ones are rare.
const SYSTEM_SIZES: std::ops::RangeInclusive<usize> = 1_025..=65_536;
/// At most `1 / UNUSED_SHARE` of a block may be wasted.
const UNUSED_SHARE: usize = 8;
/// The C library allocator's natural alignment.
const SYSTEM_ALIGNMENT: usize = 16;

/// jemalloc's configuration, which it reads from this symbol before `main`. Using few arenas limits
/// idle memory, and freed pages are returned to the kernel after 100 ms.
// SAFETY: no other symbol has this name, and jemalloc declares it as a pointer to a NUL-terminated
// string.
#[unsafe(export_name = "_rjem_malloc_conf")]
static SETTINGS: Option<&'static libc::c_char> =
    // SAFETY: the string is static.
    Some(unsafe { &*c"narenas:2,dirty_decay_ms:100,muzzy_decay_ms:0".as_ptr() });

// SAFETY: every call is forwarded with the caller's layout, which also determines the underlying
// allocator. Wiping only writes inside a block that the caller has just released.
unsafe impl GlobalAlloc for WipingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let block = match Heap::for_layout(layout) {
            // SAFETY: the caller upholds the `GlobalAlloc` contract, which both allocators share.
            Heap::Jemalloc => unsafe { Jemalloc.alloc(layout) },
            // SAFETY: as above.
            Heap::System => unsafe { System.alloc(layout) },
        };
        record_allocation(block, layout)
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let block = match Heap::for_layout(layout) {
            // SAFETY: the caller upholds the `GlobalAlloc` contract, which both allocators share.
            Heap::Jemalloc => unsafe { Jemalloc.alloc_zeroed(layout) },
            // SAFETY: as above.
            Heap::System => unsafe { System.alloc_zeroed(layout) },
        };
        record_allocation(block, layout)
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the block has not been freed yet and is `layout.size()` bytes long.
        unsafe { wipe(block, layout.size()) };
        live_counter().fetch_sub(layout.size(), Relaxed);
        match Heap::for_layout(layout) {
            // SAFETY: the caller upholds the `GlobalAlloc` contract, and the layout selects the
            // allocator that the block came from.
            Heap::Jemalloc => unsafe { Jemalloc.dealloc(block, layout) },
            // SAFETY: as above.
            Heap::System => unsafe { System.dealloc(block, layout) },
        }
    }

    /// Allocates a new block, copies the contents, and wipes the old block. The underlying
    /// `realloc` is not used, because it may move the block without wiping the old bytes.
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller guarantees that the size is nonzero and valid for the alignment.
        let new_layout = unsafe { Layout::from_size_align_unchecked(new_size, layout.align()) };
        // SAFETY: as above.
        let new_block = unsafe { self.alloc(new_layout) };
        if new_block.is_null() {
            return new_block;
        }
        let copy_len = layout.size().min(new_size);
        // SAFETY: both blocks are at least `copy_len` bytes long and do not overlap.
        unsafe { std::ptr::copy_nonoverlapping(block, new_block, copy_len) };
        // SAFETY: the caller has released `block`.
        unsafe { self.dealloc(block, layout) };
        new_block
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layout(size: usize) -> Layout {
        Layout::from_size_align(size, 8).unwrap()
    }

    #[test]
    fn realloc_preserves_contents_across_allocators() {
        for (small, large) in
            [(16, 64), (1_024, 1_100), (1_100, 2_048), (1_100, 2_100), (2_048, 1_100)]
        {
            // SAFETY: the layout's size is nonzero.
            let block = unsafe { WipingAllocator.alloc(layout(small)) };
            // SAFETY: the block was just allocated with this size.
            unsafe { block.write_bytes(7, small) };
            // SAFETY: the block came from this allocator with this layout.
            let new_block = unsafe { WipingAllocator.realloc(block, layout(small), large) };
            // SAFETY: these bytes were initialized above.
            let contents = unsafe { std::slice::from_raw_parts(new_block, small.min(large)) };
            assert!(contents.iter().all(|byte| *byte == 7), "{small} to {large}");
            // SAFETY: the block came from this allocator with this layout.
            unsafe { WipingAllocator.dealloc(new_block, layout(large)) };
        }
    }

    #[test]
    fn system_allocator_is_used_when_jemalloc_would_waste_memory() {
        for (size, heap) in [
            (16, Heap::Jemalloc),
            (1_024, Heap::Jemalloc),
            (1_025, Heap::System),
            (1_137, Heap::System),
            (1_138, Heap::Jemalloc),
            (1_280, Heap::Jemalloc),
            (2_049, Heap::System),
            (2_560, Heap::Jemalloc),
            (65_536, Heap::Jemalloc),
            (65_537, Heap::Jemalloc),
        ] {
            assert_eq!(Heap::for_layout(layout(size)), heap, "{size}");
        }
        let pages = Layout::from_size_align(1_025, 4_096).unwrap();
        assert_eq!(Heap::for_layout(pages), Heap::Jemalloc);
    }

    #[cfg(all(feature = "jemalloc", target_env = "gnu"))]
    #[test]
    fn jemalloc_settings_take_effect() {
        let mut arenas: libc::c_uint = 0;
        let mut length = size_of_val(&arenas);
        let name = c"opt.narenas".as_ptr();
        let output = (&raw mut arenas).cast();
        let no_input = std::ptr::null_mut();
        // SAFETY: the output has this option's type, and no new value is set.
        let status =
            unsafe { tikv_jemalloc_sys::mallctl(name, output, &raw mut length, no_input, 0) };
        assert_eq!((status, arenas), (0, 2));
    }
}
