//! Notices on standard error that explain why a response is slow. For streaming calls (logs, events
//! and service watches), only the wait for the first response gets a notice.

use std::io::{self, IsTerminal};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::health::NO_LEADER;
use coffer_proto::{api, v1};
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use super::Client;
use crate::out;

/// How long to wait for a response before printing a notice.
const NOTICE_DELAY: Duration = Duration::from_secs(2);

/// How long to wait for the cluster status before concluding that the daemon itself is slow.
const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

const WAITING_FOR_DAEMON: &str = "waiting for the daemon to respond";
const WAITING_FOR_LEADER: &str = "waiting for the managers to elect a leader";
const STALE_ADVICE: &str = "use --stale to read this manager's local copy";

/// Awaits `call` while running `notify` concurrently.
pub(super) async fn await_with_notice<C: Future + Unpin>(
    mut call: C,
    notify: impl Future<Output = ()>,
) -> C::Output {
    tokio::select! {
        biased;
        response = &mut call => response,
        () = notify => call.await,
    }
}

/// Prints a notice if the daemon is slow to accept the connection and standard error is a terminal.
pub(super) async fn warn_slow_connect() {
    sleep(NOTICE_DELAY).await;
    if io::stderr().is_terminal() {
        out::error_line(WAITING_FOR_DAEMON);
    }
}

impl Client {
    /// Prints a notice that explains a slow response, at most once per client. If the cluster is
    /// healthy and only this call is slow, the notice is printed only to a terminal, since scripts
    /// may parse standard error.
    pub(super) async fn warn_slow_response(&self) {
        sleep(NOTICE_DELAY).await;
        if self.has_warned.swap(true, Ordering::Relaxed) {
            return;
        }

        let mut status = pin!(self.unary(api::cluster::STATUS, v1::StatusRequest {}));
        if let Ok(response) = timeout(STATUS_TIMEOUT, &mut status).await {
            if lacks_leader(response) {
                self.warn_no_leader();
            } else if io::stderr().is_terminal() {
                out::error_line(WAITING_FOR_DAEMON);
            }
            return;
        }

        // The status call can be slow too, because a manager waits for a leader before reporting
        // that there is none.
        out::error_line(WAITING_FOR_DAEMON);
        if lacks_leader(status.await) {
            self.warn_no_leader();
        }
    }

    fn warn_no_leader(&self) {
        if self.host.offers_stale() {
            out::error_line(format_args!("{WAITING_FOR_LEADER}; {STALE_ADVICE}"));
        } else {
            out::error_line(WAITING_FOR_LEADER);
        }
    }

    /// Polls until the daemon reports that there is no leader. The first poll is after
    /// `NOTICE_DELAY`.
    pub(crate) async fn until_leaderless(&self) {
        loop {
            sleep(NOTICE_DELAY).await;
            if lacks_leader(self.unary(api::cluster::STATUS, v1::StatusRequest {}).await) {
                return;
            }
        }
    }
}

fn lacks_leader(status: Result<Response<v1::StatusResponse>, Status>) -> bool {
    status.is_ok_and(|status| {
        status.get_ref().warnings.iter().any(|warning| warning.id.starts_with(NO_LEADER))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn fast_response_prints_no_notice() {
        let was_notified = Cell::new(false);
        let output = await_with_notice(ready(7), async { was_notified.set(true) }).await;
        assert_eq!((output, was_notified.get()), (7, false));
    }

    #[tokio::test]
    async fn slow_response_is_returned_after_notice() {
        let (sender, call) = oneshot::channel();
        let output = await_with_notice(call, async { sender.send(7).unwrap() }).await;
        assert_eq!(output, Ok(7));
    }
}
