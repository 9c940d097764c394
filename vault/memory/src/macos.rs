//! The protections that the client needs on macOS. There is no guarded memory, because only the
//! daemon uses it.

/// Disables core dumps and keeps debuggers from attaching. Returns whether both steps succeeded.
pub fn harden() -> bool {
    let zero_limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer refers to a local value that outlives the call.
    let core_status = unsafe { libc::setrlimit(libc::RLIMIT_CORE, &raw const zero_limit) };
    // SAFETY: this request ignores the other arguments.
    let attach_status = unsafe { libc::ptrace(libc::PT_DENY_ATTACH, 0, std::ptr::null_mut(), 0) };
    core_status == 0 && attach_status == 0
}

/// Overwrites memory with zeros in a way that the compiler cannot optimize away.
///
/// # Safety
/// `block` must be valid for writes of `size` bytes.
pub(crate) unsafe fn wipe(block: *mut u8, size: usize) {
    // SAFETY: guaranteed by the caller.
    unsafe { libc::memset_s(block.cast(), size, 0, size) };
}
