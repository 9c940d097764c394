//! Runs the writer as an async task for the single-threaded simulation. A flush takes simulated
//! time, during which other tasks run and a crash may occur.

use coffer_os::simulation::Simulation;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{sleep, timeout};

use super::{Fault, IDLE, Submission, Writer};

/// Starts the writer task, which stops when the sender is dropped.
pub(super) fn start(
    mut writer: Writer,
    fault: Box<dyn FnOnce(Fault) + Send>,
    simulation: &'static dyn Simulation,
) -> UnboundedSender<Submission> {
    let (queue, mut submissions) = unbounded_channel();
    tokio::spawn(async move {
        let Err(error) = run(&mut writer, &mut submissions, simulation).await else { return };
        fault(error);
        while let Some(submission) = submissions.recv().await {
            submission.refuse();
        }
    });
    queue
}

async fn run(
    writer: &mut Writer,
    submissions: &mut UnboundedReceiver<Submission>,
    simulation: &'static dyn Simulation,
) -> Result<(), Fault> {
    loop {
        let next = match timeout(IDLE, submissions.recv()).await {
            Ok(next) => next,
            Err(_) => {
                writer.run_monitored(Writer::seal_when_idle)?;
                submissions.recv().await
            }
        };
        let Some(first) = next else { return writer.run_monitored(Writer::seal_when_idle) };
        let pulse = writer.pulse.clone();
        let _busy = pulse.begin();
        let purged_before = writer.state.purged;
        let (records, callbacks) = writer.gather(first, || submissions.try_recv().ok());
        let written = writer.write_batch(&records);
        sleep(simulation.flush_latency()).await;
        writer.flush_and_acknowledge(written, callbacks, purged_before)?;
    }
}
