//! Safe wrappers for the system calls that task startup needs and that no dependency wraps safely.
//! Each function documents its effect on the process.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::mpsc;
use std::thread;

/// Puts this process's future children in new PID and IPC namespaces. The caller keeps its own PID
/// namespace.
pub fn unshare_pids_and_ipc() -> io::Result<()> {
    unshare(libc::CLONE_NEWPID | libc::CLONE_NEWIPC)
}

/// Moves the calling thread into a copy of its mount namespace.
pub fn unshare_mounts() -> io::Result<()> {
    unshare(libc::CLONE_NEWNS)
}

/// Gives the calling thread its own root and working directory, which `setns` requires.
pub fn unshare_directories() -> io::Result<()> {
    unshare(libc::CLONE_FS)
}

/// Moves the calling thread into a new UTS namespace, which starts with the host's hostname.
pub fn unshare_host_name() -> io::Result<()> {
    unshare(libc::CLONE_NEWUTS)
}

/// Moves the calling process into a new user namespace. This fails if the process has more than one
/// thread.
pub fn unshare_user() -> io::Result<()> {
    unshare(libc::CLONE_NEWUSER)
}

fn unshare(namespaces: libc::c_int) -> io::Result<()> {
    // SAFETY: the call takes no pointers. The only flag that could break safe code is CLONE_FILES,
    // after which threads disagree about descriptors, and only `spawn_with_own_fds` passes it.
    checked(unsafe { libc::unshare(namespaces) }.into())
}

/// Spawns a thread with its own descriptor table, which contains only `keep_fds`. When the process
/// is killed, its other descriptors are closed even if this thread is in an uninterruptible wait.
///
/// `work` cannot capture anything, so it cannot drop a value that owns a descriptor in the main
/// table. The thread blocks all signals, because their handlers write to such a descriptor.
pub fn spawn_with_own_fds<const N: usize>(
    name: &str,
    keep_fds: [OwnedFd; N],
    work: fn([OwnedFd; N]),
) -> io::Result<()> {
    let raw_fds = keep_fds.each_ref().map(AsRawFd::as_raw_fd);
    let (result_sender, result_receiver) = mpsc::sync_channel(1);

    let run = move || {
        let unshared = block_all_signals().and_then(|()| unshare(libc::CLONE_FILES));
        let is_unshared = unshared.is_ok();
        if is_unshared {
            close_all_but(raw_fds);
        }
        // The spawning thread is waiting for this result.
        result_sender.send(unshared).ok();
        if is_unshared {
            work(keep_fds);
        }
    };

    thread::Builder::new().name(name.to_owned()).spawn(run)?;
    result_receiver.recv().map_err(io::Error::other)??;

    // Close the originals, now that the thread has its own copies.
    for fd in raw_fds {
        // SAFETY: the thread owns the copies in its own table, so nothing owns the ones in this
        // table.
        drop(unsafe { OwnedFd::from_raw_fd(fd) });
    }
    Ok(())
}

fn block_all_signals() -> io::Result<()> {
    // SAFETY: on Linux a signal set is a bit mask, so all zeros is a valid empty set.
    let mut set: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: the set outlives the call.
    unsafe { libc::sigfillset(&raw mut set) };
    // SAFETY: the set is initialized and is only read, and the old mask is not requested.
    checked(
        unsafe { libc::sigprocmask(libc::SIG_BLOCK, &raw const set, std::ptr::null_mut()) }.into(),
    )
}

/// Closes all descriptors except `keep_fds`. The calling thread must have its own descriptor table
/// and own no other descriptors.
fn close_all_but<const N: usize>(mut keep_fds: [RawFd; N]) {
    keep_fds.sort_unstable();
    let mut first = 0;
    let ends = keep_fds.iter().filter_map(|fd| u32::try_from(*fd).ok());
    for end in ends.chain([libc::c_uint::MAX]) {
        if first < end {
            // SAFETY: the call takes no pointers, and only closes copies of descriptors that are
            // owned in another table. It cannot fail for a valid range.
            unsafe { libc::syscall(libc::SYS_close_range, first, end - 1, 0) };
        }
        first = end.saturating_add(1);
    }
}

/// Sets close-on-exec on every open descriptor from `first` up.
pub fn close_on_exec_from(first: u32) -> io::Result<()> {
    // SAFETY: the call takes no pointers. With this flag it closes nothing yet, so all owned
    // descriptors stay valid.
    let result = checked(unsafe {
        libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC)
    });
    match result {
        // Linux 5.10 has `close_range`, but not the `CLOSE_RANGE_CLOEXEC` flag.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => close_each_on_exec(first),
        result => result,
    }
}

fn close_each_on_exec(first: u32) -> io::Result<()> {
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let fd = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
        if let Some(fd) = fd.filter(|fd| *fd >= first) {
            let fd = fd.cast_signed();
            // SAFETY: the call takes no pointers and closes nothing.
            checked(unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) }.into())?;
        }
    }
    Ok(())
}

/// The highest signal number.
const SIGNALS: i32 = 64;
/// The kernel's `struct sigaction` for the default action: all zero, no flags, nothing masked.
const DEFAULT_ACTION: [u64; 8] = [0; 8];

/// Resets every signal to its default action and unblocks it, so that a child inherits nothing.
///
/// This also removes the Rust runtime's stack overflow handler. An overflow still terminates the
/// process.
pub fn reset_signals() -> io::Result<()> {
    // Use the raw system call, because the C library rejects the signals that it reserves.
    for signal in (1..=SIGNALS).filter(|signal| ![libc::SIGKILL, libc::SIGSTOP].contains(signal)) {
        let old_action = std::ptr::null_mut::<u64>();
        // SAFETY: `DEFAULT_ACTION` is at least as large as the kernel's struct on any 64-bit
        // machine and is only read. The old action is not requested, and the default action runs no
        // code in this process.
        checked(unsafe {
            let action = DEFAULT_ACTION.as_ptr();
            libc::syscall(libc::SYS_rt_sigaction, signal, action, old_action, size_of::<u64>())
        })?;
    }
    // SAFETY: on Linux a signal set is a bit mask, so all zeros is a valid empty set.
    let empty_set: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: `empty_set` is initialized and outlives the call, and the old mask is not requested.
    checked(
        unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const empty_set, std::ptr::null_mut()) }
            .into(),
    )
}

/// Returns a descriptor that becomes readable when a child exits, provided that `block_sigchld` has
/// blocked the signal.
pub fn sigchld_fd() -> io::Result<OwnedFd> {
    let new_fd = -1;
    let set = child_signal();
    let flags = libc::SFD_CLOEXEC | libc::SFD_NONBLOCK;
    // SAFETY: the set is initialized and is only read.
    let raw_fd = unsafe { libc::signalfd(new_fd, &raw const set, flags) };
    checked(raw_fd.into())?;
    // SAFETY: the kernel just created this descriptor, and nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(raw_fd) })
}

/// Blocks or unblocks `SIGCHLD`. Children inherit the mask, so it must be unblocked while one is
/// spawned.
pub fn block_sigchld(is_blocked: bool) -> io::Result<()> {
    let how = if is_blocked { libc::SIG_BLOCK } else { libc::SIG_UNBLOCK };
    let set = child_signal();
    // SAFETY: the set is initialized and is only read, and the old mask is not requested.
    checked(unsafe { libc::sigprocmask(how, &raw const set, std::ptr::null_mut()) }.into())
}

fn child_signal() -> libc::sigset_t {
    // SAFETY: all-zero bytes are a valid set, as above.
    let mut set: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: the set outlives the call, and the signal number is valid.
    unsafe { libc::sigaddset(&raw mut set, libc::SIGCHLD) };
    set
}

/// Replaces the inherited session keyring with a new, empty one.
///
/// This succeeds without doing anything if the kernel has no keyring support, or if a container's
/// seccomp filter blocks the call (the kernel itself never returns `EPERM` here). In both cases no
/// child can use a keyring either.
pub fn new_session_keyring() -> io::Result<()> {
    let anonymous = std::ptr::null::<libc::c_char>();
    // SAFETY: the name may be null, which creates an anonymous keyring.
    let result = checked(unsafe {
        libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, anonymous)
    });
    match result {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Ok(()),
        other => other,
    }
}

/// Returns freed memory to the kernel, for use after the brief peaks caused by startup and
/// snapshots.
pub fn release_free_memory() {
    #[cfg(all(feature = "jemalloc", target_env = "gnu"))]
    // SAFETY: this jemalloc command has no input or output and does not affect memory in use. The
    // result is ignored because the pages are released shortly afterward anyway.
    unsafe {
        let no_output = std::ptr::null_mut();
        let no_input = std::ptr::null_mut();
        tikv_jemalloc_sys::mallctl(PURGE_ALL.as_ptr(), no_output, std::ptr::null_mut(), no_input, 0)
    };
    #[cfg(target_env = "gnu")]
    // SAFETY: the call walks the allocator's lists under its own locks and does not affect memory
    // in use.
    unsafe {
        libc::malloc_trim(0)
    };
}

/// The name of the jemalloc command that purges all arenas.
#[cfg(all(feature = "jemalloc", target_env = "gnu"))]
const PURGE_ALL: &std::ffi::CStr = c"arena.4096.purge";

/// Tunes the C library's allocator, which holds the sealed values. Using few arenas limits idle
/// memory. The largest blocks get their own mappings so that they return to the kernel when freed.
/// Value-sized blocks are reused, because faulting in a fresh page costs more than copying into it.
/// Call this before starting any thread.
pub fn tune_system_allocator() {
    #[cfg(target_env = "gnu")]
    for (option, value) in [
        (libc::M_ARENA_MAX, HEAPS_MAX),
        (libc::M_MMAP_THRESHOLD, LARGE_BYTES),
        (libc::M_TRIM_THRESHOLD, IDLE_BYTES),
    ] {
        // SAFETY: the call takes two integers and only affects future allocations.
        unsafe { libc::mallopt(option, value) };
    }
}

/// The number of arenas, which is how many threads can allocate without contention.
#[cfg(target_env = "gnu")]
const HEAPS_MAX: libc::c_int = 4;
/// Blocks of at least this size get their own mapping.
#[cfg(target_env = "gnu")]
const LARGE_BYTES: libc::c_int = 2 << 20;
/// The number of free bytes kept at the top of a heap.
#[cfg(target_env = "gnu")]
const IDLE_BYTES: libc::c_int = 16 << 20;

/// Sends a standard or real-time signal to the process that `pidfd` refers to.
pub fn signal_process(pidfd: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    let details = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open for the whole call, and the `siginfo_t` pointer may be null.
    checked(unsafe {
        libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), signal, details, 0)
    })
}

/// Makes `descriptor` refer to the same open file as `replacement`, transparently to its users.
pub fn replace_file(descriptor: BorrowedFd<'_>, replacement: BorrowedFd<'_>) -> io::Result<()> {
    let old = replacement.as_raw_fd();
    let new = descriptor.as_raw_fd();
    // SAFETY: both descriptors are open for the whole call. `descriptor` stays open and keeps its
    // owner, and only the file behind it changes, as intended.
    checked(unsafe { libc::dup3(old, new, libc::O_CLOEXEC) }.into())
}

/// Connects a newly opened `/dev/fuse` to the connection of `original`. When the last descriptor of
/// the clone closes, the kernel fails the requests that were read from it and never answered.
pub fn clone_fuse_device(device: BorrowedFd<'_>, original: BorrowedFd<'_>) -> io::Result<()> {
    const FUSE_DEV_IOC_CLONE: libc::Ioctl = libc::_IOR::<u32>(229, 0);
    let fd = original.as_raw_fd();
    // SAFETY: both descriptors are open for the whole call, and the kernel reads four bytes.
    checked(unsafe { libc::ioctl(device.as_raw_fd(), FUSE_DEV_IOC_CLONE, &raw const fd) }.into())
}

/// Makes this mount read-only, without affecting other mounts of the same file system. It must be
/// detached or be in the caller's mount namespace.
pub fn make_mount_read_only(mount: BorrowedFd<'_>) -> io::Result<()> {
    /// The kernel's `struct mount_attr`, version 0: set, clear, propagation, user namespace.
    const READ_ONLY: [u64; 4] = [libc::MOUNT_ATTR_RDONLY, 0, 0, 0];
    let empty_path = c"".as_ptr();
    let flags = libc::AT_EMPTY_PATH;
    let attributes = READ_ONLY.as_ptr();
    let size = size_of_val(&READ_ONLY);
    // SAFETY: the descriptor is open for the whole call. The path and attributes are read-only
    // constants, and the size matches the attributes.
    checked(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            mount.as_raw_fd(),
            empty_path,
            flags,
            attributes,
            size,
        )
    })
}

fn checked(ret: libc::c_long) -> io::Result<()> {
    if ret < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns whether the kernel considers the system clock synchronized. Needs no privileges.
pub fn is_clock_synchronized() -> io::Result<bool> {
    // SAFETY: the struct only contains integers, so all zeros is a valid value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the struct outlives the call, and nothing is changed because no mode bits are set.
    let clock_state = unsafe { libc::adjtimex(&raw mut state) };
    checked(clock_state.into())?;
    Ok(clock_state != libc::TIME_ERROR && state.status & libc::STA_UNSYNC == 0)
}
