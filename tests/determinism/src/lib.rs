//! Simulated clocks and seeded randomness for one thread, for tests that must be deterministic.
//!
//! Libraries get the time and random bytes from libc. A test binary that links this crate calls the
//! functions here instead, because its own symbols take precedence. On threads that have not called
//! `make_deterministic`, calls are forwarded to the real functions. No product code links this
//! crate.

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicI64, AtomicPtr, AtomicU64, Ordering};

/// The Unix time at which every deterministic run starts.
pub const EPOCH_SECS: u64 = 1_800_000_000;

thread_local! {
    static IS_DETERMINISTIC: Cell<bool> = const { Cell::new(false) };
}

static RNG_STATE: AtomicU64 = AtomicU64::new(0);
/// Nanoseconds since the run began.
static NOW: AtomicU64 = AtomicU64::new(0);
/// The wall clock skew of the currently running node, in nanoseconds.
static CLOCK_SKEW: AtomicI64 = AtomicI64::new(0);

/// Makes this thread's clocks and randomness depend only on `seed` from now on.
pub fn make_deterministic(seed: u64) {
    RNG_STATE.store(seed, Ordering::Relaxed);
    IS_DETERMINISTIC.set(true);
}

/// Sets the time, in nanoseconds since the run began.
pub fn set_now(nanos: u64) {
    NOW.store(nanos, Ordering::Relaxed);
}

/// Returns the time, in nanoseconds since the run began.
pub fn now() -> u64 {
    NOW.load(Ordering::Relaxed)
}

/// Skews the wall clock by `nanos`. The monotonic clock is not affected.
pub fn set_clock_skew(nanos: i64) {
    CLOCK_SKEW.store(nanos, Ordering::Relaxed);
}

/// Returns the next number in the seeded sequence.
pub fn next_random() -> u64 {
    // This is splitmix64, which produces every 64-bit value exactly once per period.
    let mut mixed = RNG_STATE.fetch_add(0x9e37_79b9_7f4a_7c15, Ordering::Relaxed);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

/// JUSTIFICATION: must match the kernel's `timespec` layout.
#[repr(C)]
struct TimeSpec {
    secs: i64,
    nanos: c_long,
}

const CLOCK_REALTIME: c_int = 0;
const CLOCK_MONOTONIC: c_int = 1;
const CLOCK_REALTIME_COARSE: c_int = 5;
const CLOCK_MONOTONIC_COARSE: c_int = 6;
const CLOCK_BOOTTIME: c_int = 7;
#[cfg(target_arch = "x86_64")]
const SYS_GETRANDOM: c_long = 318;
#[cfg(not(target_arch = "x86_64"))]
const SYS_GETRANDOM: c_long = 278;

unsafe extern "C" {
    fn dlsym(handle: *mut c_void, name: *const c_char) -> *mut c_void;
}

/// `RTLD_NEXT`, which makes `dlsym` skip this binary's own definition.
const RTLD_NEXT: isize = -1;

/// Returns the real libc function with this name, caching the lookup.
fn real_libc_function(name: &CStr, cache: &AtomicPtr<c_void>) -> *mut c_void {
    let cached = cache.load(Ordering::Relaxed);
    if !cached.is_null() {
        return cached;
    }
    // SAFETY: the name is NUL-terminated, and `RTLD_NEXT` is a documented pseudo-handle.
    let address = unsafe {
        dlsym(std::ptr::without_provenance_mut(RTLD_NEXT.cast_unsigned()), name.as_ptr())
    };
    cache.store(address, Ordering::Relaxed);
    address
}

fn is_deterministic() -> bool {
    // An exiting thread may have lost its thread-locals, so it uses the real functions.
    IS_DETERMINISTIC.try_with(Cell::get).unwrap_or(false)
}

/// Fills a buffer from the seeded sequence.
///
/// # Safety
/// `bytes` must be valid for writes of `count` bytes.
unsafe fn fill(bytes: *mut u8, count: usize) {
    let mut offset = 0;
    while offset < count {
        let random = next_random().to_ne_bytes();
        let len = random.len().min(count - offset);
        // SAFETY: `offset + len` is at most `count`, and the caller guarantees that many writable
        // bytes.
        unsafe { std::ptr::copy_nonoverlapping(random.as_ptr(), bytes.add(offset), len) };
        offset += len;
    }
}

/// Overrides libc's `getrandom`.
///
/// # Safety
/// As in libc, `bytes` must be valid for writes of `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn getrandom(bytes: *mut c_void, length: usize, flags: c_uint) -> isize {
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if is_deterministic() {
        // SAFETY: the caller guarantees that `bytes` is valid for writes of `length` bytes.
        unsafe { fill(bytes.cast(), length) };
        return length.cast_signed();
    }
    type Function = unsafe extern "C" fn(*mut c_void, usize, c_uint) -> isize;
    // SAFETY: `real_libc_function` returns the libc function with this name, which has this signature.
    unsafe {
        std::mem::transmute::<*mut c_void, Function>(real_libc_function(c"getrandom", &REAL))(
            bytes, length, flags,
        )
    }
}

/// Overrides libc's `syscall`, because some libraries use it to get random bytes.
///
/// # Safety
/// The requirements are the same as for the libc function.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    if number == SYS_GETRANDOM && is_deterministic() {
        // SAFETY: the first two arguments of `getrandom` are the buffer and its length.
        unsafe {
            fill(
                std::ptr::with_exposed_provenance_mut(a.cast_unsigned() as usize),
                b.cast_unsigned() as usize,
            )
        };
        return b;
    }
    type Function = unsafe extern "C" fn(c_long, ...) -> c_long;
    // SAFETY: `real_libc_function` returns libc's variadic `syscall`. Arguments that the caller did not pass hold
    // arbitrary values, but the kernel does not read them.
    unsafe {
        std::mem::transmute::<*mut c_void, Function>(real_libc_function(c"syscall", &REAL))(
            number, a, b, c, d, e, f,
        )
    }
}

/// Overrides libc's `clock_gettime`.
///
/// # Safety
/// As in libc, `out` must be valid for writing a `timespec`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: c_int, out: *mut c_void) -> c_int {
    static REAL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());
    let nanos = match clock {
        _ if !is_deterministic() => None,
        CLOCK_REALTIME | CLOCK_REALTIME_COARSE => {
            let unix_nanos = EPOCH_SECS * 1_000_000_000 + now();
            Some(unix_nanos.saturating_add_signed(CLOCK_SKEW.load(Ordering::Relaxed)))
        }
        // Start the monotonic clock at 1,000 s, so that subtracting a short duration does not
        // underflow.
        CLOCK_MONOTONIC | CLOCK_MONOTONIC_COARSE | CLOCK_BOOTTIME => {
            Some(now() + 1_000_000_000_000)
        }
        _ => None,
    };
    if let Some(nanos) = nanos {
        let secs = (nanos / 1_000_000_000).cast_signed();
        let time = TimeSpec { secs, nanos: (nanos % 1_000_000_000).cast_signed() };
        // SAFETY: the caller guarantees that `out` is valid for writing a `timespec`.
        unsafe { out.cast::<TimeSpec>().write(time) };
        return 0;
    }
    type Function = unsafe extern "C" fn(c_int, *mut c_void) -> c_int;
    // SAFETY: `real_libc_function` returns the libc function with this name, which has this signature.
    unsafe {
        std::mem::transmute::<*mut c_void, Function>(real_libc_function(c"clock_gettime", &REAL))(
            clock, out,
        )
    }
}
