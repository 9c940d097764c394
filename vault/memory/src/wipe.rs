//! Wipes memory on Linux, without faulting in the unused pages of a large block.

/// Overwrites memory with zeros in a way that the compiler cannot optimize away.
///
/// # Safety
/// `block` must be valid for writes of `size` bytes.
pub(crate) unsafe fn wipe(block: *mut u8, size: usize) {
    if size >= LARGE {
        // SAFETY: guaranteed by the caller.
        unsafe { wipe_touched(block, size) }
    } else {
        // SAFETY: as above.
        unsafe { libc::explicit_bzero(block.cast(), size) }
    }
}

/// For blocks of at least this size, only resident pages are wiped. Libraries allocate buffers of
/// many megabytes and use only the start, and faulting in the rest just to wipe it would cost more
/// than the real work.
const LARGE: usize = 1 << 20;
/// The number of pages queried per `mincore` call.
const MINCORE_PAGES: usize = 256;

/// Like `wipe`, but skips pages that are not resident. Those were either never written, or were
/// swapped out and cannot be overwritten anyway.
///
/// # Safety
/// Same as `wipe`.
unsafe fn wipe_touched(block: *mut u8, size: usize) {
    let page_size = page_bytes();
    let head = block.align_offset(page_size).min(size);
    let pages = (size - head) / page_size;

    // Always wipe the partial pages at both ends.
    // SAFETY: `head` is at most `size`.
    unsafe { libc::explicit_bzero(block.cast(), head) };
    let tail_offset = head + pages * page_size;
    // SAFETY: the offset is within the block.
    let tail = unsafe { block.add(tail_offset) };
    // SAFETY: this range is the remainder of the block.
    unsafe { libc::explicit_bzero(tail.cast(), size - tail_offset) };

    // Of the whole pages, wipe only those that `mincore` reports as resident in its lowest bit.
    let mut residency = [0_u8; MINCORE_PAGES];
    for first in (0..pages).step_by(MINCORE_PAGES) {
        let count = MINCORE_PAGES.min(pages - first);
        // SAFETY: the block contains `pages` whole pages after `head`.
        let start = unsafe { block.add(head + first * page_size) };
        // SAFETY: the range is page-aligned and mapped, and the output buffer has one byte per
        // page.
        let status =
            unsafe { libc::mincore(start.cast(), count * page_size, residency.as_mut_ptr()) };
        for (index, flags) in residency.iter().take(count).enumerate() {
            // If the kernel could not tell, wipe every page.
            let may_be_resident = status != 0 || flags & 1 == 1;
            if may_be_resident {
                // SAFETY: this is one of the pages in the range above.
                let page = unsafe { start.add(index * page_size) };
                // SAFETY: as above.
                unsafe { libc::explicit_bzero(page.cast(), page_size) }
            }
        }
    }
}

fn page_bytes() -> usize {
    // SAFETY: `sysconf` only reads a configuration value.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4_096)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_block_is_wiped_wherever_it_was_written() {
        let size = 5 * LARGE + 77;
        let mut block = vec![0_u8; size];
        let written = [0, 1, 4_095, 4_096, 3 * LARGE + 5, size - 1];
        for offset in written {
            block[offset] = 7;
        }
        let start = block[1..].as_mut_ptr();
        // SAFETY: the range is within the vector.
        unsafe { wipe(start, size - 1) };
        assert_eq!(block[0], 7, "the byte before the range is untouched");
        assert!(block[1..].iter().all(|byte| *byte == 0));
        block.fill(9);
        // SAFETY: as above.
        unsafe { wipe(block.as_mut_ptr(), size) };
        assert!(block.iter().all(|byte| *byte == 0));
    }
}
