//! Notifies a task's program after its certificate files have been switched.

use std::sync::Arc;
use std::time::Duration;

use coffer_core::service::{CertificateGrant, Signal};
use coffer_runner::{Notification, ProbeOutcome, Prober};
use tokio::time::{Instant, sleep_until};

use crate::health;
use crate::volumes::Volumes;

/// The time limit for a certificate's command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// For this long after a start, a signal waits until the program has a handler, because it would
/// otherwise kill the program. Later it is sent regardless, since `sigwait` needs no handler.
const STARTUP_PERIOD: Duration = Duration::from_mins(1);
/// How long the files stay unchanged after a start or a notification. Programs read the certificate
/// and the key one after the other, and do not report when they are done.
const READ_PERIOD: Duration = Duration::from_secs(1);

pub(crate) enum Notifier {
    Program(Program),
    /// A volume, by name. It runs no command, and its holders choose their own notifications.
    Volume(Option<Arc<Volumes>>, String),
}

pub(crate) struct Program {
    prober: Prober,
    started_at: Instant,
    reading_since: Instant,
}

/// The reason that a certificate has not been loaded.
pub(super) enum ReloadError {
    /// The program has no signal handler yet, or a volume's holders hold an older certificate.
    Waiting,
    Failed(String),
}

impl Notifier {
    pub(crate) fn for_program(prober: Prober) -> Self {
        let now = Instant::now();
        Self::Program(Program { prober, started_at: now, reading_since: now })
    }

    /// Returns whether a renewed certificate can be loaded without restarting the task.
    pub(super) fn applies_to(&self, grant: &CertificateGrant) -> bool {
        matches!(self, Self::Volume(..)) || grant.signal.is_some() || grant.exec.is_some()
    }

    /// Waits until the program has had time to read the current files.
    pub(super) async fn wait_for_load(&self) {
        if let Self::Program(program) = self
            && program.reading_since.elapsed() < READ_PERIOD
        {
            sleep_until(program.reading_since + READ_PERIOD).await;
        }
    }

    /// Sends the grant's signal, unless it is in `sent_signals`, and then runs the grant's command.
    pub(super) async fn notify(
        &mut self,
        grant: &CertificateGrant,
        sent_signals: &mut Vec<Signal>,
    ) -> Result<(), ReloadError> {
        let program = match self {
            Self::Program(program) => program,
            Self::Volume(Some(volumes), name) if !volumes.are_certificates_loaded(name) => {
                return Err(ReloadError::Waiting);
            }
            Self::Volume(..) => return Ok(()),
        };
        if let Some(signal) = grant.signal.filter(|signal| !sent_signals.contains(signal)) {
            program.signal(signal).await?;
            sent_signals.push(signal);
        }
        let Some(command) = grant.exec.clone() else { return Ok(()) };
        match program.send(Notification::Command(command)).await? {
            ProbeOutcome::Exited(0) => Ok(()),
            failure => Err(ReloadError::Failed(format!(
                "the reload command {}",
                health::describe_outcome(failure)
            ))),
        }
    }
}

impl Program {
    async fn signal(&mut self, signal: Signal) -> Result<(), ReloadError> {
        let is_starting = self.started_at.elapsed() < STARTUP_PERIOD;
        let kind = if is_starting { Notification::HandledSignal } else { Notification::Signal };
        match self.send(kind(signal.number().into())).await? {
            ProbeOutcome::Exited(0) => Ok(()),
            ProbeOutcome::Exited(Notification::NO_HANDLER) => Err(ReloadError::Waiting),
            ProbeOutcome::Exited(_) | ProbeOutcome::Signalled(_) | ProbeOutcome::Late => {
                Err(ReloadError::Failed(format!("cannot send {signal} to the task")))
            }
        }
    }

    async fn send(&mut self, notification: Notification) -> Result<ProbeOutcome, ReloadError> {
        let outcome = self.prober.notify(notification, COMMAND_TIMEOUT).await;
        if outcome == Ok(ProbeOutcome::Exited(0)) {
            self.reading_since = Instant::now();
        }
        outcome.map_err(|error| ReloadError::Failed(error.to_string()))
    }
}
