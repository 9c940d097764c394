//! Enables the planted bug named by `COFFER_PLANTED`. With `COFFER_PLANTED_LEVEL`, the daemon
//! instead simulates a later version. Only compiled with the feature `planted`.

use coffer_core::planted::{Bug, plant, simulate_level};

/// Reads `COFFER_PLANTED` and `COFFER_PLANTED_LEVEL`. Called once, at the beginning of startup.
///
/// # Panics
/// Panics if there is no bug with that name, because the test would then prove nothing.
pub(crate) fn choose() {
    if let Some(level) = std::env::var_os("COFFER_PLANTED_LEVEL") {
        let level = level.to_str().and_then(|level| level.parse().ok());
        simulate_level(level.expect("COFFER_PLANTED_LEVEL is a number"));
        tracing::warn!("THIS PROGRAM SIMULATES A LATER VERSION: for testing only");
    }
    let Some(name) = std::env::var_os("COFFER_PLANTED") else { return };
    let bug = name.to_str().and_then(Bug::parse).expect("COFFER_PLANTED names a bug");
    plant(bug);
    tracing::warn!(?bug, "THIS BUILD HAS A DELIBERATE BUG: use it only to validate the tests");
}
