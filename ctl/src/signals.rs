//! Handling of the termination signals: SIGINT, SIGQUIT, SIGHUP and SIGTERM.

use std::sync::Mutex;
use std::{io, process, thread};

use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::out;

/// The exit code that shells report for Ctrl-C.
const CODE_INTERRUPTED: i32 = 130;

/// The command that shows the progress of the change that this process is waiting for.
static WATCH_COMMAND: Mutex<Option<String>> = Mutex::new(None);

/// Listeners for the termination signals. Once they are installed, those signals no longer kill the
/// process.
pub(crate) struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
    quit: Signal,
}

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            hangup: signal(SignalKind::hangup())?,
            quit: signal(SignalKind::quit())?,
        })
    }

    /// Calls `handler` for each signal, on a thread that runs until the process exits.
    pub(crate) fn on_own_thread(handler: impl Fn() + Send + 'static) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let mut signals = {
            let _context = runtime.enter();
            Self::listen()?
        };
        thread::Builder::new().spawn(move || {
            loop {
                runtime.block_on(signals.next());
                handler();
            }
        })?;
        Ok(())
    }

    /// Waits for an operation that the cluster carries out. If a signal arrives first, prints
    /// `notice` and stops waiting, which does not stop the operation.
    pub(crate) async fn wait_or_detach<E>(
        mut self,
        wait: impl Future<Output = Result<(), E>>,
        notice: &str,
    ) -> Result<(), E> {
        tokio::select! {
            result = wait => return result,
            () = self.next() => out::error_line(notice),
        }
        Ok(())
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            _ = self.hangup.recv() => {}
            _ = self.quit.recv() => {}
        }
    }
}

/// From now on, makes Ctrl-C say that the change continues, and that `command` shows its progress.
pub(crate) fn explain_interrupt(command: String) {
    if WATCH_COMMAND.lock().is_ok_and(|mut stored| stored.replace(command).is_none()) {
        // If this fails, the signal still ends the program, only without the message.
        Signals::on_own_thread(|| exit_interrupted()).ok();
    }
}

#[expect(clippy::exit, reason = "the main thread may be blocked on the terminal")]
pub(crate) fn exit_interrupted() -> ! {
    // The lock is kept, so that another handler of the same signal cannot exit first.
    let command = WATCH_COMMAND.lock();
    if let Ok(Some(command)) = command.as_deref() {
        out::error_line(format_args!("\nThe change continues. To watch it, run: {command}"));
    }
    process::exit(CODE_INTERRUPTED)
}
