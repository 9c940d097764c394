//! The runner's limits, and the reasons for them.

use std::time::Duration;

/// The maximum size of an encoded task spec. The kernel allows 2 MiB of arguments and environment
/// (a quarter of an 8 MiB stack), and using half leaves room for its bookkeeping.
pub(crate) const SPEC_BYTES_MAX: usize = 1 << 20;

/// The maximum size of a message between the runner's processes, enough for a tag, a few numbers
/// and a 4,096-byte path.
pub(super) const MESSAGE_BYTES_MAX: usize = 8 * 1024;

/// The length at which a path or command in an error is truncated.
pub(super) const SUBJECT_BYTES_MAX: usize = 4096;
/// The maximum size of an image's health check, which shares a message with up to
/// `SUBJECT_BYTES_MAX` bytes of warnings.
pub(super) const CHECK_BYTES_MAX: usize = 3 * 1024;

/// The maximum number of descriptors in a message. The message that saves a task with the
/// supervisor has the most, including two for the task's file system. The message that starts a
/// helper has up to four.
pub(super) const DESCRIPTORS_MAX: usize = 8;

/// The timeout for setting up a task. This normally takes milliseconds, so a timeout means that the
/// machine is in trouble.
pub(super) const HANDSHAKE_MAX: Duration = Duration::from_secs(20);

/// The timeout for pulling an image, which allows for a slow registry.
pub const IMAGE_PULL_MAX: Duration = Duration::from_hours(1);

/// The timeout for starting a container, which takes at most a second on a healthy machine.
pub(super) const CONTAINER_START_MAX: Duration = Duration::from_mins(2);

/// The timeout for extracting a container's symlink archive, which is only a few kilobytes.
pub(super) const UNPACK_MAX: Duration = Duration::from_mins(1);

/// How long to keep waiting for a container while the engine is unreachable. Containers can outlive
/// the engine.
pub(super) const ENGINE_AWAY_MAX: Duration = Duration::from_mins(2);

/// How long to wait for a task's remaining output after it exits.
pub(super) const OUTPUT_END_MAX: Duration = Duration::from_secs(5);

/// How long a helper may outlive its task's namespace before it is killed.
pub(super) const REAP_MAX: Duration = Duration::from_secs(10);

/// The capacity of a helper's request queue. Callers wait when it is full.
pub(super) const REQUESTS_QUEUED_MAX: usize = 16;

/// Mount options for each of a task's `/tmp`, `/var/tmp` and `/dev/shm`. The size is enough for
/// scratch files but too small to exhaust a small node's memory.
pub(super) const SCRATCH_OPTIONS: &std::ffi::CStr = c"mode=1777,size=64m,nr_inodes=16384";

/// Mount options for a task's `/run`, which holds a few directories and an empty file or two.
pub(super) const RUN_OPTIONS: [(&str, &str); 3] =
    [("mode", "755"), ("size", "64k"), ("nr_inodes", "64")];

/// Mount options for the empty tmpfs that covers a hidden directory.
pub(super) const HIDDEN_OPTIONS: &std::ffi::CStr = c"mode=555,size=4k,nr_inodes=1";

/// The number of user and group IDs mapped for a namespaced root. Most programs expect the full
/// 16-bit range.
pub(super) const NAMESPACED_IDS: u32 = 65_536;
