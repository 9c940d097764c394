//! The operator's tasks. They run outside all nodes and without a runtime: `World` polls them after
//! each step.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use coffer_daemon::node::Daemon;
use tokio::task::JoinHandle;

use crate::stage::{lock, now_ms, stage};

/// The result of a command. An error is the message that the operator would see.
pub type Outcome<T = ()> = Result<T, String>;

/// Polls a task once.
pub fn poll<T>(task: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Option<T> {
    match task.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

/// Waits for a condition.
pub async fn wait_until(mut condition: impl FnMut() -> bool) {
    poll_fn(|_| if condition() { Poll::Ready(()) } else { Poll::Pending }).await;
}

/// Waits for simulated time to pass.
pub async fn pause(millis: u64) {
    let end = now_ms() + millis;
    wait_until(|| now_ms() >= end).await;
}

/// Spawns `work` as a task on the runtime of a node's daemon.
pub fn spawn<F>(node: usize, work: impl FnOnce(Arc<Daemon>) -> F) -> Outcome<JoinHandle<F::Output>>
where
    F: Future<Output: Send> + Send + 'static,
{
    let process = lock(&stage().machines[node].process).clone();
    let (daemon, runtime) = process.ok_or("the daemon is not running")?;
    Ok(runtime.spawn(work(daemon)))
}

/// Calls a node's daemon, and waits for at most `limit_ms`. A call that times out keeps running, as
/// it does in the real daemon when the client exits.
pub async fn call<T, F>(
    node: usize,
    limit_ms: u64,
    work: impl FnOnce(Arc<Daemon>) -> F,
) -> Outcome<T>
where
    T: Send + 'static,
    F: Future<Output = Outcome<T>> + Send + 'static,
{
    let call = spawn(node, work)?;
    let end = now_ms() + limit_ms;
    lock(&stage().commands).push(call.abort_handle());
    wait_until(|| call.is_finished() || now_ms() >= end).await;
    if !call.is_finished() {
        return Err("abandoned".to_owned());
    }
    call.await.map_err(|_| "the daemon has died")?
}
