//! Nobody waits in silence: standard error says what an answer waits for, once it is late. Logs, events and whoever waits
//! for a service begin with an answer, and have their own progress from then on.

use std::io::{self, IsTerminal};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use coffer_core::health::NO_LEADER;
use coffer_proto::v1;
use tokio::time::{sleep, timeout};
use tonic::{Response, Status};

use super::Client;
use crate::out;

/// How long people look at nothing before they wonder.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// How long the daemon may take to say how the cluster stands, before it is what is waited for.
const STATUS_PATIENCE: Duration = Duration::from_millis(500);

const FOR_DAEMON: &str = "waiting for the daemon to answer";
const FOR_MANAGERS: &str = "waiting for the managers: they have no leader at the moment";
const STALE_ADVICE: &str = "--stale shows what this manager knows";

/// Waits for an answer. `tell` runs meanwhile.
pub(super) async fn answer<C: Future + Unpin>(
    mut call: C,
    tell: impl Future<Output = ()>,
) -> C::Output {
    tokio::select! {
        biased;
        answer = &mut call => answer,
        () = tell => call.await,
    }
}

/// Says at a terminal that the daemon is late to take the connection.
pub(super) async fn tell_of_daemon() {
    sleep(SILENCE_MAX).await;
    if io::stderr().is_terminal() {
        out::error_line(FOR_DAEMON);
    }
}

impl Client {
    /// Says once what a late answer waits for, as far as the daemon can tell. Of a call that is merely slow while the
    /// cluster answers, scripts are told nothing: they may read standard error.
    pub(super) async fn tell_what_is_late(&self) {
        sleep(SILENCE_MAX).await;
        if self.has_told.swap(true, Ordering::Relaxed) {
            return;
        }
        let mut swarm = self.swarm();
        let mut status = pin!(swarm.status(v1::StatusRequest {}));
        let lacks_leader = match timeout(STATUS_PATIENCE, &mut status).await {
            Ok(status) => lacks_leader(status),
            // A manager that hears no leader listens for one before it says so.
            Err(_) => {
                out::error_line(FOR_DAEMON);
                if !lacks_leader(status.await) {
                    return;
                }
                true
            }
        };
        if lacks_leader && self.host.offers_stale() {
            out::error_line(format_args!("{FOR_MANAGERS}; {STALE_ADVICE}"));
        } else if lacks_leader {
            out::error_line(FOR_MANAGERS);
        } else if io::stderr().is_terminal() {
            out::error_line(FOR_DAEMON);
        }
    }

    /// Returns once the daemon says that there is no leader. It is first asked when an answer would be late.
    pub(crate) async fn until_leaderless(&self) {
        loop {
            sleep(SILENCE_MAX).await;
            if lacks_leader(self.swarm().status(v1::StatusRequest {}).await) {
                return;
            }
        }
    }
}

fn lacks_leader(status: Result<Response<v1::StatusResponse>, Status>) -> bool {
    status.is_ok_and(|status| {
        status.get_ref().warnings.iter().any(|warning| warning.text.starts_with(NO_LEADER))
    })
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::future::ready;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn an_answer_that_is_there_is_not_waited_for_aloud() {
        let is_told = Cell::new(false);
        let answered = answer(ready(7), async { is_told.set(true) }).await;
        assert_eq!((answered, is_told.get()), (7, false));
    }

    #[tokio::test]
    async fn a_late_answer_is_taken_after_it_was_told_of() {
        let (sender, call) = oneshot::channel();
        let answered = answer(call, async { sender.send(7).unwrap() }).await;
        assert_eq!(answered, Ok(7));
    }
}
