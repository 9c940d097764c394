//! The CLI's limits and timeouts, with the reason for each.

use std::time::Duration;

use coffer_core::secret::Class;

/// The maximum secret size. As in Docker Swarm, a secret must be smaller than 512,000 bytes.
pub(crate) const SECRET_BYTES_MAX: usize = 511_999;

/// The maximum config size. As in Docker Swarm, a config must be smaller than 1,024,000 bytes.
pub(crate) const CONFIG_BYTES_MAX: usize = 1_023_999;

/// How much of an oversized value to read, as a multiple of its size limit. Swarm's client also
/// reads twice the limit.
pub(crate) const READ_LIMIT_FACTOR: usize = 2;

/// The maximum request size, matching the daemon's limit and gRPC's default.
pub(crate) const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum number of values per create request, matching the daemon's limit.
pub(crate) const BATCH_MAX: usize = 10_000;

/// The maximum input size at a prompt, well above any line that a user would type or paste.
pub(crate) const PROMPT_BYTES_MAX: usize = 64 * 1024;

/// The longest line that is assumed to be a password or token piped from `echo`. Longer input is
/// probably a document, in which a trailing newline is normal.
pub(crate) const ECHOED_BYTES_MAX: usize = 256;

/// The maximum number of pages fetched for one list. This is enough for more objects than a cluster
/// can hold.
pub(crate) const PAGES_MAX: usize = 10_000;

/// The default call timeout. The daemon's own timeouts are shorter, so waiting longer would not
/// help.
pub(crate) const CALL_DEADLINE: Duration = Duration::from_secs(30);

/// The timeout for scanning the whole audit log, which may be several gigabytes on a slow disk.
pub(crate) const VERIFY_DEADLINE: Duration = Duration::from_mins(10);

/// How long `events --no-follow` waits for another event before it assumes that all past events
/// have arrived. The stream has no marker for the end of the past events.
pub(crate) const EVENTS_IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The maximum length of a reply to a confirmation prompt.
pub(crate) const CONFIRMATION_BYTES_MAX: u64 = 256;

/// The delay between checks when the CLI polls for a change.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(100);

/// The timeout for calls that can change a node's role or restart its manager. It covers connecting
/// plus a 20 s wait for the other managers.
pub(crate) const ROLE_CHANGE_DEADLINE: Duration = Duration::from_mins(1);

/// The timeout for joining or promotion, during which a new manager also copies the cluster's data.
pub(crate) const JOIN_DEADLINE: Duration =
    ROLE_CHANGE_DEADLINE.saturating_add(coffer_core::limits::JOIN_COPY_TIMEOUT);

/// The timeout for the daemon to derive a backup's key from a passphrase. Derivation needs about a
/// second of CPU time and 256 MiB of memory, but can take minutes on an overloaded host.
pub(crate) const KEY_DERIVATION_DEADLINE: Duration = Duration::from_mins(5);

/// The timeout for sending, verifying and restoring a backup of several gigabytes.
pub(crate) const BACKUP_DEADLINE: Duration = Duration::from_hours(1);

/// The maximum size of an identity, passphrase or recipient list, matching the daemon's limit.
pub(crate) const BACKUP_KEY_BYTES_MAX: usize = 64 * 1024;

/// The backup chunk size, matching the daemon's.
pub(crate) const BACKUP_CHUNK_BYTES: usize = 256 * 1024;

/// The maximum env file size. A service with more variables would not fit in a request.
pub(crate) const ENV_FILE_BYTES_MAX: usize = REQUEST_BYTES_MAX;

/// The maximum number of directory entries or KV paths per import, which is more secrets than most
/// clusters have.
pub(crate) const IMPORT_MAX: usize = 100_000;

/// The maximum Compose file size, equal to the request size limit.
pub(crate) const COMPOSE_BYTES_MAX: usize = REQUEST_BYTES_MAX;

/// The maximum number of secrets per read request, because they must all be recorded in one log
/// entry. The response may contain fewer secrets than were requested.
pub(crate) const READ_BATCH_MAX: usize = 256;

/// The maximum size of a session's PEM key or certificate, which is normally under 1,000 bytes.
pub(crate) const SESSION_FILE_BYTES_MAX: usize = 16 * 1024;

/// The maximum login line length, with ample room for a 255-byte hostname, a digest and a code.
pub(crate) const LOGIN_LINE_BYTES_MAX: usize = 1_024;

/// The maximum number of addresses per context, which is twice the largest practical number of
/// managers. Each unreachable address delays a connection by several seconds.
pub(crate) const ADDRS_MAX: usize = 14;

/// Returns the maximum value size for `class`.
pub(crate) fn value_bytes_max(class: Class) -> usize {
    match class {
        Class::Secret => SECRET_BYTES_MAX,
        Class::Config => CONFIG_BYTES_MAX,
    }
}
