//! The bounds that the command line keeps, each with its reason.

use std::ops::RangeInclusive;
use std::time::Duration;

use coffer_core::secret::Class;

/// Bytes of a secret: Swarm's `< 512 000`.
pub(crate) const SECRET_BYTES_MAX: usize = 511_999;

/// Bytes of a config: Swarm's `< 1 024 000`.
pub(crate) const CONFIG_BYTES_MAX: usize = 1_023_999;

/// Limits read of a value before giving up: Swarm's client reads twice its limit.
pub(crate) const READ_LIMITS: usize = 2;

/// Bytes of one request: what the daemon takes, and gRPC's customary limit.
pub(crate) const REQUEST_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Values that are created with one request: the daemon's own bound.
pub(crate) const BATCH_MAX: usize = 10_000;

/// Bytes typed at a prompt: a line that a person can type or paste, with room to spare.
pub(crate) const PROMPT_BYTES_MAX: usize = 64 * 1024;

/// Bytes of a line that `echo` may have written: a password or a token. A longer one is a document, which ends with a newline.
pub(crate) const ECHOED_BYTES_MAX: usize = 256;

/// Characters of a password that is made here: fewer could be guessed, and no program takes more.
pub(crate) const PASSWORD_CHARACTERS: RangeInclusive<usize> = 8..=1_024;

/// Pages of one list: 10,000 pages of any size are more objects than a cluster may hold.
pub(crate) const PAGES_MAX: usize = 10_000;

/// A call that is not answered by then will not be: the daemon gives up on its own calls earlier.
pub(crate) const CALL_DEADLINE: Duration = Duration::from_secs(30);

/// Reading and checking the whole audit: some gigabytes at the pace of a slow disk.
pub(crate) const VERIFY_DEADLINE: Duration = Duration::from_mins(10);

/// How long events may stay out until those that are remembered are taken to be through: the stream
/// itself does not say where the past ends.
pub(crate) const EVENTS_QUIET: Duration = Duration::from_secs(2);

/// IDs in one line of the audit's table; a batch has thousands.
pub(crate) const AUDIT_OBJECTS_SHOWN: usize = 3;

/// Bytes of an answer to a question of yes or no.
pub(crate) const ANSWER_BYTES_MAX: u64 = 256;

/// Between two looks at something that is waited for.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(100);

/// A join or a leave waits for the other managers: 20 s, and the connections before.
pub(crate) const JOIN_DEADLINE: Duration = Duration::from_mins(1);

/// Sending, checking and restoring a backup of some gigabytes.
pub(crate) const BACKUP_DEADLINE: Duration = Duration::from_hours(1);

/// Bytes of an identity, a passphrase or a list of recipients: the daemon's own bound.
pub(crate) const BACKUP_KEY_BYTES_MAX: usize = 64 * 1024;

/// Bytes of a backup that are sent at once: the daemon's own pieces.
pub(crate) const BACKUP_PIECE_BYTES: usize = 256 * 1024;

/// Bytes of a backup that are sent to have its header read: whom it is sealed for, and its first piece.
pub(crate) const BACKUP_START_BYTES: u64 = 2 * 1024 * 1024;

/// Bytes of a file with variables: a service with more of them would not fit into a request.
pub(crate) const ENV_FILE_BYTES_MAX: usize = REQUEST_BYTES_MAX;

/// Entries of a directory, or paths of a KV engine, that are imported at once: more secrets than most clusters have.
pub(crate) const IMPORT_MAX: usize = 100_000;

/// Bytes of one compose file: as much as the values that one request takes.
pub(crate) const COMPOSE_BYTES_MAX: usize = REQUEST_BYTES_MAX;

/// Secrets that are asked for in one request: each is named in an entry of the log, and an answer may hold fewer.
pub(crate) const READ_BATCH_MAX: usize = 256;

/// Bytes of a login's key or certificate in PEM, which have less than a thousand.
pub(crate) const SESSION_FILE_BYTES_MAX: usize = 16 * 1024;

/// Bytes of a login line: a host name of 255, a digest and a code, with room to spare.
pub(crate) const LOGIN_LINE_BYTES_MAX: usize = 1_024;

/// Addresses of one context: twice the managers that a cluster usefully has. Each that is dead costs seconds.
pub(crate) const ADDRS_MAX: usize = 14;

/// Bytes of one value at most.
pub(crate) fn value_bytes_max(class: Class) -> usize {
    match class {
        Class::Secret => SECRET_BYTES_MAX,
        Class::Config => CONFIG_BYTES_MAX,
    }
}
