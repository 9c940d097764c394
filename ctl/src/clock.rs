//! The CLI's only access to the wall clock. It is used to display ages, not to make decisions.

use std::time::{SystemTime, UNIX_EPOCH};

use coffer_core::number::saturate;

/// Returns the current Unix time in nanoseconds, or 0 if the clock is set before 1970.
#[expect(clippy::disallowed_methods, reason = "this is the only place that reads the clock")]
pub(crate) fn now_ns() -> i64 {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    saturate::<i64>(elapsed.as_nanos())
}
