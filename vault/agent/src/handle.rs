//! The daemon's handle to its agent. The agent lives as long as the node is in a cluster. A
//! promotion or demotion only replaces its role handle, so tasks keep running.

use coffer_os::side_runtime::SideRuntime;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::{HandedOverTask, Seat, Setup};

/// A running agent.
pub struct AgentHandle {
    seat: watch::Sender<Option<Seat>>,
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl AgentHandle {
    /// Starts the agent, which takes over the `held` tasks of the previous daemon.
    pub fn start(
        runtime: &SideRuntime,
        seat: Seat,
        setup: Setup,
        held: Vec<HandedOverTask>,
    ) -> Self {
        let node_id = seat.node_id();
        let (seat, seats) = watch::channel(Some(seat));
        let (stop, stopped) = watch::channel(false);
        let task = runtime.spawn(super::serve((node_id, seats), setup, held, stopped));
        Self { seat, stop, task }
    }

    /// Replaces the role handle. While there is none, reports are queued.
    pub fn set_seat(&self, seat: Option<Seat>) {
        self.seat.send_replace(seat);
    }

    /// Stops all tasks, and reports their final states if a manager is reachable.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        // A panic in the agent was already logged.
        self.task.await.ok();
        self.seat.send_replace(None);
    }
}
