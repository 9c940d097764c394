//! Secondary runtimes for work done on behalf of nodes, callers and tasks. They are separate from
//! the main runtime, which serves Raft and root's calls.
//!
//! A runtime serves its queue in order, and has only one thread on a small machine. Work in a
//! separate queue cannot delay a heartbeat, because the kernel shares the cores between the
//! threads.

use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, spawn_blocking};

use super::simulation;

/// Under CPU contention, threads with this niceness get a third as much time as others.
pub const NICE: i32 = 5;
/// How long `stop` waits for a thread that is in a blocking call.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// A secondary runtime. Dropping it cancels its tasks.
pub struct SideRuntime(Mutex<Option<Runtime>>);

impl SideRuntime {
    /// Returns the number of threads in each side runtime.
    pub fn threads() -> usize {
        available_parallelism().map_or(1, NonZero::get).div_ceil(2)
    }

    /// Starts a runtime. In a simulation, or if threads cannot be created, work runs on the current
    /// runtime instead.
    pub fn start(name: &'static str, nice: i32) -> Self {
        if simulation::simulation().is_some() {
            return Self(Mutex::new(None));
        }
        // Compute the niceness once, here. A new thread inherits the niceness of the thread that
        // starts it, so an increment made in each thread could be applied twice.
        let niceness = getpriority_process(None).unwrap_or(0) + nice;
        let runtime = Builder::new_multi_thread()
            .worker_threads(Self::threads())
            .thread_name(name)
            // If this is not permitted, the threads keep their normal priority.
            .on_thread_start(move || _ = setpriority_process(None, niceness))
            .enable_all()
            .build();
        let runtime = runtime.inspect_err(|error| {
            tracing::warn!(%error, name, "cannot start a thread: its work will run on Raft's threads instead");
        });
        Self(Mutex::new(runtime.ok()))
    }

    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle().spawn(work)
    }

    /// Returns this runtime's handle, or the current runtime's if it has no threads of its own.
    pub fn handle(&self) -> Handle {
        self.0.lock().as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }

    /// Cancels all tasks and waits for the threads to exit.
    ///
    /// Call this before the main runtime shuts down. Connections that are served here use the main
    /// runtime's timers, and polling those after its shutdown panics. Relying on `Drop` is not
    /// enough, because the tasks hold references to the daemon that owns this runtime.
    pub async fn stop(&self) {
        let Some(runtime) = self.0.lock().take() else { return };
        // Any panic has already been logged.
        spawn_blocking(move || runtime.shutdown_timeout(STOP_TIMEOUT)).await.ok();
    }
}

impl Drop for SideRuntime {
    fn drop(&mut self) {
        // This may run inside a task, which must not block.
        if let Some(runtime) = self.0.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_runs_on_separate_lower_priority_threads() {
        let runtime = SideRuntime::start("cofferd-nodes", NICE);
        let thread_info = || {
            let thread = std::thread::current().name().map(str::to_owned);
            (thread, getpriority_process(None).unwrap())
        };
        let (_, default_nice) = thread_info();
        let (thread, nice) = runtime.spawn(async move { thread_info() }).await.unwrap();
        assert_eq!(
            (thread.as_deref(), nice),
            (Some("cofferd-nodes"), (default_nice + NICE).min(19))
        );
    }
}
