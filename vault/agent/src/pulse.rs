//! Detects when the secrets file system is aborted externally. Detecting hangs is left to the
//! supervisor: if the daemon probed its own hung file system, the pending request could make the
//! daemon unkillable.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::SupervisorClient;

use super::Delivery;

const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a thread that periodically checks whether the file system was aborted. The thread exits
/// when the `Delivery` is dropped.
pub fn start(delivery: Weak<Delivery>, supervisor: SupervisorClient) -> io::Result<()> {
    let monitor = move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let Some(has_ended) = delivery.upgrade().map(|delivery| delivery.has_ended()) else {
                return;
            };
            if has_ended {
                supervisor.remove_descriptors(FILES);
                return coffer_os::fail_stop::after_secrets_unmounted();
            }
        }
    };
    std::thread::Builder::new().name("pulse".to_owned()).spawn(monitor).map(drop)
}
