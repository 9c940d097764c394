//! Pings the local Docker Engine continuously, so that the managers can schedule containers
//! elsewhere while it is unresponsive.

use std::time::Duration;

use coffer_core::limits::{ENGINE_POLL_INTERVAL, ENGINE_SILENT};
use coffer_core::number::saturate;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Engine;

/// Returns a receiver for the time since which the engine has been unresponsive. The value is
/// always `None` if there is no engine. Pinging stops when all receivers are dropped.
pub fn monitor_engine(engine: Option<Engine>) -> watch::Receiver<Option<Timestamp>> {
    let (sender, receiver) = watch::channel(None);
    if let Some(engine) = engine {
        tokio::spawn(ping_loop(engine, sender));
    }
    receiver
}

/// Pings the engine until all receivers are dropped. Publishes when it went silent, or `None` once
/// it responds again.
async fn ping_loop(engine: Engine, silent_since: watch::Sender<Option<Timestamp>>) {
    let mut last_response = None::<Instant>;
    loop {
        let result = engine.ping().await;
        let was_silent = silent_since.borrow().is_some();
        let silence = last_response.map(|time| time.elapsed());
        if result.is_ok() {
            last_response = Some(Instant::now());
        }

        match result {
            Ok(()) if was_silent => {
                tracing::info!(
                    "the Docker Engine is responding: this node accepts containers again"
                );
                silent_since.send_replace(None);
            }
            Err(error) if !was_silent && is_silent(silence) => {
                let error = coffer_os::error_chain::chain(&error);
                tracing::warn!(
                    error,
                    "the Docker Engine is not responding: this node accepts no containers until \
                     it recovers"
                );

                // The silence began with the last response, not with this failure.
                let silence_ns = saturate::<u64>(silence.unwrap_or_default().as_nanos());
                let since = clock::now().nanos().saturating_sub(silence_ns);
                silent_since.send_replace(Some(Timestamp::from_nanos(since)));
            }
            Ok(()) | Err(_) => {}
        }

        tokio::select! {
            () = sleep(ENGINE_POLL_INTERVAL) => {}
            () = silent_since.closed() => return,
        }
    }
}

/// Returns whether the engine counts as unresponsive, given the time since its last response. An
/// engine that has never responded gets no grace period.
fn is_silent(elapsed: Option<Duration>) -> bool {
    elapsed.is_none_or(|elapsed| elapsed >= ENGINE_SILENT)
}
