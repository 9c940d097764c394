//! System calls that a starting task needs and that have no safe form elsewhere. Each function here
//! is safe to call from any safe code; what it does to the process is said on it.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::sync::mpsc;
use std::thread;

/// Gives children of this process PID and IPC namespaces of their own (the caller itself keeps its
/// PIDs).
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

/// Gives the calling thread a host name of its own, which is the host's until it is set.
pub fn unshare_host_name() -> io::Result<()> {
    unshare(libc::CLONE_NEWUTS)
}

/// Moves the calling process into a new user namespace; refused by the kernel when it has threads.
pub fn unshare_user() -> io::Result<()> {
    unshare(libc::CLONE_NEWUSER)
}

fn unshare(namespaces: libc::c_int) -> io::Result<()> {
    // SAFETY: takes flags and no pointer. The one flag that could surprise safe code, CLONE_FILES
    // (threads that no longer agree on what a descriptor is), is passed by `start_apart`
    // alone.
    checked(unsafe { libc::unshare(namespaces) }.into())
}

/// Starts a thread that has descriptors of its own: these, and no others. When the process is killed, whatever else it has open is
/// closed, even if this thread waits for something that nothing interrupts.
///
/// What the thread does captures nothing, so that it cannot drop what owns a descriptor of the others.
pub fn start_apart<const N: usize>(
    name: &str,
    kept: [OwnedFd; N],
    work: fn([OwnedFd; N]),
) -> io::Result<()> {
    let numbers = kept.each_ref().map(AsRawFd::as_raw_fd);
    let (said, is_apart) = mpsc::sync_channel(1);
    let run = move || {
        let apart = unshare(libc::CLONE_FILES);
        let begins = apart.is_ok();
        if begins {
            close_all_but(numbers);
        }
        // Whoever started this waits for it.
        said.send(apart).ok();
        if begins {
            work(kept);
        }
    };
    thread::Builder::new().name(name.to_owned()).spawn(run)?;
    is_apart.recv().map_err(io::Error::other)??;
    for number in numbers {
        // SAFETY: the thread owns its copies, in its own table. Those in this one are nobody's now.
        drop(unsafe { OwnedFd::from_raw_fd(number) });
    }
    Ok(())
}

/// To be called in a thread whose table is its own, and that owns nothing else.
fn close_all_but<const N: usize>(mut kept: [RawFd; N]) {
    kept.sort_unstable();
    let mut first = 0;
    let ends = kept.iter().filter_map(|number| u32::try_from(*number).ok());
    for end in ends.chain([libc::c_uint::MAX]) {
        if first < end {
            // SAFETY: takes numbers and no pointer. What is closed are copies of what others own in another table. A range
            // that is one is always closed.
            unsafe { libc::syscall(libc::SYS_close_range, first, end - 1, 0) };
        }
        first = end.saturating_add(1);
    }
}

/// Marks every open descriptor from `first` up as closed by the next exec.
pub fn close_on_exec_from(first: u32) -> io::Result<()> {
    // SAFETY: takes numbers and no pointer; with this flag nothing is closed now, so that no owner
    // of a descriptor in this process finds it gone.
    let marked = checked(unsafe {
        libc::syscall(libc::SYS_close_range, first, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC)
    });
    match marked {
        // Linux 5.10 has the call, but not the flag.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => close_each_on_exec(first),
        marked => marked,
    }
}

fn close_each_on_exec(first: u32) -> io::Result<()> {
    for entry in std::fs::read_dir("/proc/self/fd")? {
        let number = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok());
        if let Some(number) = number.filter(|number| *number >= first) {
            let number = number.cast_signed();
            // SAFETY: takes numbers and no pointer, and closes nothing.
            checked(unsafe { libc::fcntl(number, libc::F_SETFD, libc::FD_CLOEXEC) }.into())?;
        }
    }
    Ok(())
}

/// Signals are numbered from one to this.
const SIGNALS: i32 = 64;
/// The kernel's `struct sigaction` for the default action: all zero, no flags, nothing masked.
const DEFAULT_ACTION: [u64; 8] = [0; 8];

/// Gives every signal its default action and blocks none, so that a child starts with nothing
/// inherited.
///
/// The handler by which the runtime names a stack overflow goes too: an overflow still ends the
/// process.
pub fn default_signals() -> io::Result<()> {
    // By the kernel's own call: the C library refuses the signals that it keeps for itself.
    for signal in (1..=SIGNALS).filter(|s| ![libc::SIGKILL, libc::SIGSTOP].contains(s)) {
        let nowhere = std::ptr::null_mut::<u64>();
        // SAFETY: `DEFAULT_ACTION` is as long as the kernel's struct on any 64-bit machine or
        // longer, and only read; no old action is asked for; the default action runs no code of
        // this process.
        checked(unsafe {
            let action = DEFAULT_ACTION.as_ptr();
            libc::syscall(libc::SYS_rt_sigaction, signal, action, nowhere, size_of::<u64>())
        })?;
    }
    // SAFETY: all-zero bytes are a valid set: on Linux a bit for each signal, none of them set.
    let none: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: `none` is initialised and outlives the call; no old mask is asked for.
    checked(
        unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut()) }
            .into(),
    )
}

/// A descriptor that can be read once a child has ended, as long as [`hold_child_ends`] holds the signal.
pub fn child_ends() -> io::Result<OwnedFd> {
    let (anew, set, flags) = (-1, child_signal(), libc::SFD_CLOEXEC | libc::SFD_NONBLOCK);
    // SAFETY: the set is initialised and only read.
    let answer = unsafe { libc::signalfd(anew, &raw const set, flags) };
    checked(answer.into())?;
    // SAFETY: the kernel has just made it, and nobody else knows it.
    Ok(unsafe { OwnedFd::from_raw_fd(answer) })
}

/// Holds the signal of a child's end back, or lets it pass. A child inherits this, so that it has to pass while one is
/// started.
pub fn hold_child_ends(is_held: bool) -> io::Result<()> {
    let (how, set) = (if is_held { libc::SIG_BLOCK } else { libc::SIG_UNBLOCK }, child_signal());
    // SAFETY: the set is initialised and only read; no old mask is asked for.
    checked(unsafe { libc::sigprocmask(how, &raw const set, std::ptr::null_mut()) }.into())
}

fn child_signal() -> libc::sigset_t {
    // SAFETY: all-zero bytes are a valid set, as above.
    let mut set: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: the set lives through the call, and the signal is one that there is.
    unsafe { libc::sigaddset(&raw mut set, libc::SIGCHLD) };
    set
}

/// Leaves the inherited session keyring for a new, empty one.
///
/// A kernel without keyrings has nothing to leave. Where a filter of the container around forbids
/// the call (the kernel itself never answers so), no child can use a keyring either.
pub fn new_session_keyring() -> io::Result<()> {
    let anonymous = std::ptr::null::<libc::c_char>();
    // SAFETY: the operation takes a name that may be null, and then makes a nameless keyring.
    let answer = checked(unsafe {
        libc::syscall(libc::SYS_keyctl, libc::KEYCTL_JOIN_SESSION_KEYRING, anonymous)
    });
    match answer {
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => Ok(()),
        other => other,
    }
}

/// Gives memory that was freed back to the kernel: after a start or a snapshot much was in use for a moment.
pub fn release_free_memory() {
    // SAFETY: this name takes and gives no value; what is in use stays as it is. The answer is of no use: the
    // pages go a moment later all the same.
    unsafe {
        let (unread, unwritten) = (std::ptr::null_mut(), std::ptr::null_mut());
        tikv_jemalloc_sys::mallctl(PURGE_ALL.as_ptr(), unread, std::ptr::null_mut(), unwritten, 0)
    };
    #[cfg(target_env = "gnu")]
    // SAFETY: walks the allocator's own lists under its own locks; what is in use stays as it is.
    unsafe {
        libc::malloc_trim(0)
    };
}

/// What jemalloc calls it, for all of its heaps at once.
const PURGE_ALL: &std::ffi::CStr = c"arena.4096.purge";

/// How the C library's allocator, which keeps the sealed values, is to keep memory: few heaps, so that little
/// lies idle in each of them; the largest blocks on their own, so that they go back to the kernel when they are
/// freed; and what holds one value kept for the next one, for a page that is fetched anew costs more than the
/// copy into it. Called before the first thread starts.
pub fn keep_little_memory() {
    #[cfg(target_env = "gnu")]
    for (option, value) in [
        (libc::M_ARENA_MAX, HEAPS_MAX),
        (libc::M_MMAP_THRESHOLD, LARGE_BYTES),
        (libc::M_TRIM_THRESHOLD, IDLE_BYTES),
    ] {
        // SAFETY: takes two numbers and changes how later blocks are found, no block that is in use.
        unsafe { libc::mallopt(option, value) };
    }
}

/// Heaps of the allocator: as many threads can allocate at once without waiting.
#[cfg(target_env = "gnu")]
const HEAPS_MAX: libc::c_int = 4;
/// A block from this size on is a map of its own.
#[cfg(target_env = "gnu")]
const LARGE_BYTES: libc::c_int = 2 << 20;
/// Free bytes at the end of a heap that are kept.
#[cfg(target_env = "gnu")]
const IDLE_BYTES: libc::c_int = 16 << 20;

/// Sends a signal, real-time ones included, to the process behind `pidfd`.
pub fn signal_process(pidfd: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    let details = std::ptr::null::<libc::siginfo_t>();
    // SAFETY: the descriptor is open for the whole call, and the details may be null.
    checked(unsafe {
        libc::syscall(libc::SYS_pidfd_send_signal, pidfd.as_raw_fd(), signal, details, 0)
    })
}

/// Puts another open file behind a descriptor: whoever uses it goes on with that one.
pub fn replace_file(descriptor: BorrowedFd<'_>, by: BorrowedFd<'_>) -> io::Result<()> {
    let (old, new) = (by.as_raw_fd(), descriptor.as_raw_fd());
    // SAFETY: both are open for the whole call. The descriptor stays open and its owner's; what is read and written
    // through it is another file, which is what is asked for.
    checked(unsafe { libc::dup3(old, new, libc::O_CLOEXEC) }.into())
}

/// Connects a newly opened `/dev/fuse` to the connection of `original`. When the last descriptor of
/// the clone closes, the kernel fails the requests that were read from it and never answered.
pub fn clone_fuse_device(fresh: BorrowedFd<'_>, original: BorrowedFd<'_>) -> io::Result<()> {
    const FUSE_DEV_IOC_CLONE: libc::Ioctl = libc::_IOR::<u32>(229, 0);
    let number = original.as_raw_fd();
    // SAFETY: both descriptors are open for the whole call, and the kernel reads four bytes.
    checked(unsafe { libc::ioctl(fresh.as_raw_fd(), FUSE_DEV_IOC_CLONE, &raw const number) }.into())
}

/// Nobody writes through this mount from now on, whoever may through others. It must be one that no path leads to yet, or
/// one of the caller's mount namespace.
pub fn close_to_writers(mount: BorrowedFd<'_>) -> io::Result<()> {
    /// The kernel's `struct mount_attr`, version 0: set, clear, propagation, user namespace.
    const READ_ONLY: [u64; 4] = [libc::MOUNT_ATTR_RDONLY, 0, 0, 0];
    let (itself, flags) = (c"".as_ptr(), libc::AT_EMPTY_PATH);
    let (attributes, bytes) = (READ_ONLY.as_ptr(), size_of_val(&READ_ONLY));
    // SAFETY: the descriptor is open for the whole call; text and attributes are constants, which are only read, and the
    // size is that of the attributes.
    checked(unsafe {
        libc::syscall(libc::SYS_mount_setattr, mount.as_raw_fd(), itself, flags, attributes, bytes)
    })
}

fn checked(answer: libc::c_long) -> io::Result<()> {
    if answer < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Whether something keeps this machine's clock in step, by the kernel's word. Needs no right.
pub fn clock_is_kept() -> io::Result<bool> {
    // SAFETY: a struct of numbers alone, for which all zero is a value.
    let mut state: libc::timex = unsafe { std::mem::zeroed() };
    // SAFETY: the struct lives through the call; with no mode set nothing is changed.
    let told = unsafe { libc::adjtimex(&raw mut state) };
    checked(told.into())?;
    Ok(told != libc::TIME_ERROR && state.status & libc::STA_UNSYNC == 0)
}
