//! Since when the local Docker Engine does not answer: it is asked all the time, so that the managers send containers
//! elsewhere meanwhile.

use std::time::Duration;

use coffer_core::limits::{ENGINE_ASK_EVERY, ENGINE_SILENT};
use coffer_core::time::Timestamp;
use coffer_os::clock;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Engine;

/// Begins to ask. Without an engine nobody is silent. Ends once nobody listens.
pub fn watch_silence(engine: Option<Engine>) -> watch::Receiver<Option<Timestamp>> {
    let (silent, heard) = watch::channel(None);
    if let Some(engine) = engine {
        tokio::spawn(ask(engine, silent));
    }
    heard
}

async fn ask(engine: Engine, silent: watch::Sender<Option<Timestamp>>) {
    let mut answered = None::<Instant>;
    loop {
        let error = engine.ping().await.err();
        if error.is_none() {
            answered = Some(Instant::now());
        }
        let passed = answered.map(|at| at.elapsed());
        let was_silent = silent.borrow().is_some();
        match error {
            None if was_silent => {
                tracing::info!("the Docker Engine answers: this node takes containers again");
                silent.send_replace(None);
            }
            Some(error) if !was_silent && is_silent(passed) => {
                let error = coffer_os::error_chain::chain(&error);
                tracing::warn!(
                    error,
                    "the Docker Engine does not answer: this node takes no containers until it does"
                );
                let passed = passed.unwrap_or_default().as_nanos();
                let passed_ns = u64::try_from(passed).unwrap_or(u64::MAX);
                let since = clock::now().nanos().saturating_sub(passed_ns);
                silent.send_replace(Some(Timestamp::from_nanos(since)));
            }
            None | Some(_) => {}
        }
        tokio::select! {
            () = sleep(ENGINE_ASK_EVERY) => {}
            () = silent.closed() => return,
        }
    }
}

/// By what passed since its last answer; one that never answered is not waited for.
fn is_silent(passed: Option<Duration>) -> bool {
    passed.is_none_or(|passed| passed >= ENGINE_SILENT)
}
