//! Limits and defaults for workload certificates.

const DAY_SECS: u64 = 86_400;

pub const TTL_DEFAULT_SECS: u64 = 7 * DAY_SECS;
pub const MAX_TTL_DEFAULT_SECS: u64 = 30 * DAY_SECS;
/// Several ACME clients assume this lifetime, and renew shorter-lived certificates too late.
pub const ACME_TTL_DEFAULT_SECS: u64 = 90 * DAY_SECS;
/// A shorter-lived certificate would expire during a brief outage.
pub const TTL_MIN_SECS: u64 = 3_600;
/// The lifetime of a signing CA.
pub const TTL_MAX_SECS: u64 = 365 * DAY_SECS;
/// The shortest time between renewals, which applies when the CA is about to expire.
pub const RENEWAL_MIN_SECS: u64 = 60;
/// Certificates are backdated by this much.
pub const CLOCK_SKEW_SECS: u64 = 3_600;

pub const PER_HOUR_DEFAULT: u32 = 100;
/// Together, these two keep the list of all profiles within one response.
pub const PROFILES_MAX: usize = 500;
pub const PROFILE_BYTES_MAX: usize = 4 << 10;
/// The number of DNS patterns, and of networks, in one profile.
pub const PATTERNS_MAX: usize = 100;
/// The limit that X.509 imposes.
pub const COMMON_NAME_BYTES_MAX: usize = 64;

/// The memory for records of unexpired certificates. A typical record counts as 800 bytes.
pub const RECORD_BYTES_MAX: usize = 256 << 20;
/// The share of that memory available to all teams and non-root users combined.
pub const ALL_TEAMS_RECORD_BYTES_MAX: usize = 192 << 20;
/// The additional bytes that teams and users divide evenly once they have reached that limit.
pub const GUARANTEED_RECORD_BYTES: usize = 64 << 20;
/// The share available to one team or user.
pub const OWNER_RECORD_BYTES_MAX: usize = 32 << 20;
/// The share available to one service, ACME key or member of a team.
pub const REQUESTER_RECORD_BYTES_MAX: usize = 16 << 20;
/// The share available to one ACME account.
pub const ACCOUNT_RECORD_BYTES_MAX: usize = 2 << 20;
/// Records of expired certificates are kept for this long, or until they fill this much memory.
pub const EXPIRED_KEPT_SECS: u64 = 30 * DAY_SECS;
pub const EXPIRED_BYTES_MAX: usize = 32 << 20;
/// The number of records that one command cleans up, so that it does not delay other writes.
pub const SWEEP_BATCH: usize = 256;

/// The number of CAs, including retired ones, which sign CRLs until their certificates expire.
pub const CAS_MAX: usize = 32;
/// The signing CA is replaced when it has this long left.
pub const SIGNER_RENEWAL_SECS: u64 = 183 * DAY_SECS;
/// Longer than an ACME certificate's lifetime, so that the warning comes before any is shortened.
pub const SIGNER_WARN_SECS: u64 = 100 * DAY_SECS;
/// How long a program gets to reload after it was notified, before a rotation relies on that.
pub const RELOAD_SECS: u64 = 5;
/// How long a new root may be distributed before `coffer status` asks for a decision.
pub const DISTRIBUTION_WARN_SECS: u64 = DAY_SECS;
/// How long a rotation expects a task to make progress without an operator.
pub const TASK_PROGRESS_SECS: u64 = 300;
/// How long after its expiry `coffer status` warns about a certificate that a program may still be
/// using. A program that works for longer than that must be reloading its files on its own.
pub const UNLOADED_WARN_SECS: u64 = DAY_SECS;
