//! Runtimes beside the one that serves Raft and root, for work that nodes, callers and tasks cause.
//!
//! A runtime's queue is served in order, and on a small machine it has one thread. Work that
//! stands in a queue of its own cannot delay a heartbeat: the kernel shares out the cores.

use std::num::NonZero;
use std::thread::available_parallelism;
use std::time::Duration;

use parking_lot::Mutex;
use rustix::process::{getpriority_process, setpriority_process};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinHandle, spawn_blocking};

use super::simulation;

/// Where cores are short, threads with this niceness get a third of what others get.
pub const NICE: i32 = 5;
/// How long a stop waits for a thread that is in a blocking call.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Ends with what runs there.
pub struct SideRuntime(Mutex<Option<Runtime>>);

impl SideRuntime {
    /// Returns how many threads each of them has.
    pub fn threads() -> usize {
        available_parallelism().map_or(1, NonZero::get).div_ceil(2)
    }

    /// Without threads of its own, and in a simulation, work goes where all other work is.
    pub fn start(name: &'static str, nice: i32) -> Self {
        if simulation::simulation().is_some() {
            return Self(Mutex::new(None));
        }
        // Read here, because a thread inherits the niceness of the one that starts it.
        let niceness = getpriority_process(None).unwrap_or(0) + nice;
        let runtime = Builder::new_multi_thread()
            .worker_threads(Self::threads())
            .thread_name(name)
            // Where that is forbidden, cores are shared out evenly.
            .on_thread_start(move || _ = setpriority_process(None, niceness))
            .enable_all()
            .build();
        let runtime = runtime.inspect_err(|error| {
            tracing::warn!(%error, name, "cannot start a thread: its work will share those of Raft");
        });
        Self(Mutex::new(runtime.ok()))
    }

    pub fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        self.handle().spawn(work)
    }

    /// Returns its handle, or that of the current runtime if it has no threads of its own.
    pub fn handle(&self) -> Handle {
        self.0.lock().as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }

    /// Cancels all tasks and waits for the threads to exit.
    ///
    /// This must happen before the main runtime shuts down: connections that are served here have
    /// timers of the main runtime, and polling those afterwards panics. Dropping is not enough,
    /// because the tasks hold the daemon that owns this runtime.
    pub async fn stop(&self) {
        let Some(runtime) = self.0.lock().take() else { return };
        // A panic there was already logged.
        spawn_blocking(move || runtime.shutdown_timeout(STOP_TIMEOUT)).await.ok();
    }
}

impl Drop for SideRuntime {
    fn drop(&mut self) {
        // This may be in a task, which must not wait.
        if let Some(runtime) = self.0.get_mut().take() {
            runtime.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn work_aside_is_done_by_other_threads_that_give_way() {
        let aside = SideRuntime::start("cofferd-nodes", NICE);
        let find = || {
            let thread = std::thread::current().name().map(str::to_owned);
            (thread, getpriority_process(None).unwrap())
        };
        let (_, usual) = find();
        let (thread, nice) = aside.spawn(async move { find() }).await.unwrap();
        assert_eq!((thread.as_deref(), nice), (Some("cofferd-nodes"), (usual + NICE).min(19)));
    }
}
