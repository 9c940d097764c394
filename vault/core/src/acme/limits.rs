//! Limits for ACME.

use crate::token_bucket::Rate;

const DAY_SECS: u64 = 86_400;

/// How long an order can be finalized, and how long its certificate can then be downloaded.
pub const ORDER_SECS: u64 = DAY_SECS;
pub const DOWNLOAD_SECS: u64 = 3_600;
/// How long an account is kept after its creation, or after its last certificate has expired.
pub const IDLE_ACCOUNT_SECS: u64 = 90 * DAY_SECS;
/// The longest time for which a key accepts new accounts.
pub const KEY_TTL_MAX_SECS: u64 = 3_650 * DAY_SECS;
pub const READY_ORDERS_MAX: usize = 100;

/// The memory limits for keys, accounts and orders. The last two limits do not apply to root.
pub const ACCOUNT_BYTES_MAX: usize = 1 << 20;
pub const KEY_BYTES_MAX: usize = 8 << 20;
pub const CREATOR_BYTES_MAX: usize = 16 << 20;
pub const ALL_TEAMS_BYTES_MAX: usize = 128 << 20;
/// The bytes that a team or user may store even when the others have reached that limit.
pub const GUARANTEED_BYTES: usize = 512 << 10;

/// The spent nonces that the cluster remembers for each key, and that each manager remembers for
/// each account. Older nonces are refused.
pub const KEY_NONCES_KEPT: usize = 1_024;
pub const ACCOUNT_NONCES_KEPT: usize = 128;

/// The rate limits for changes on each manager. A certificate takes two changes.
pub const ACCOUNT_CHANGES: Rate = Rate { burst: 300, every_secs: 10 };
pub const KEY_CHANGES: Rate = Rate { burst: 3_000, every_secs: 2 };
pub const CREATOR_CHANGES: Rate = Rate { burst: 6_000, every_secs: 1 };
/// The rate limit for attempts to revoke one certificate or to deactivate one account.
pub const FINAL_CHANGES: Rate = Rate { burst: 4, every_secs: 10 };
