//! Looks whether the file system of secrets was ended from outside. Whether this process still answers, its supervisor finds out: a
//! question of its own to its own file system could keep a hung process from dying.

use std::io;
use std::sync::Weak;
use std::time::Duration;

use coffer_runner::supervisor::FILES;
use coffer_runner::supervisor::client::SupervisorClient;

use super::Delivery;

/// Between two looks.
const EVERY: Duration = Duration::from_secs(5);

/// Looks until the delivery ends.
pub fn start(delivery: Weak<Delivery>, supervisor: SupervisorClient) -> io::Result<()> {
    let look = move || {
        loop {
            std::thread::sleep(EVERY);
            let Some(has_ended) = delivery.upgrade().map(|delivery| delivery.has_ended()) else {
                return;
            };
            if has_ended {
                supervisor.forget(FILES);
                return coffer_os::fail_stop::after_files_ended();
            }
        }
    };
    std::thread::Builder::new().name("pulse".to_owned()).spawn(look).map(drop)
}
