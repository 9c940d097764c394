//! The messages between the daemon, a task's helper and its init process. Each fits in one
//! datagram. The task spec is passed as a file descriptor with the first message.

use coffer_proto::processes as wire;
use coffer_proto::processes::launch_report::Report as WireReport;
use coffer_proto::processes::launch_request::Request as WireRequest;
use coffer_proto::processes::notify::Notification as WireNotification;
use coffer_proto::processes::task_end::End;

use super::error::{Failure, LaunchStep};
use super::limits::SUBJECT_BYTES_MAX;
use super::message::{self, DecodeError};
use super::notification::Notification;

/// A message from the daemon to the helper, or from the helper to the init process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Request {
    /// Set up a task. The message carries descriptors for its spec and its secrets.
    Begin,
    /// The user namespace's ID map has been written (helper to init).
    Mapped,
    /// Start the command.
    Go,
    /// Send a signal to the command.
    Signal { signal: i32 },
    /// Send a signal to the command, and kill the task after the grace period.
    Stop { signal: i32, grace_ms: u64 },
    /// Run the task's health check alongside its command.
    Probe { number: u32 },
    /// Kill the health check, which has timed out.
    EndProbe,
    /// Notify the program of new certificates, and report the outcome.
    Notify { number: u32, notification: Notification },
    /// Kill the notification's command, which has timed out.
    EndNotify,
    /// An unrecognized request from a newer daemon.
    Unknown,
}

/// A message from the init process to the helper, or from the helper to the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Report {
    /// Map `count` IDs, starting at zero, to host IDs starting at `first` (init to helper).
    MapIds {
        first: u32,
        count: u32,
    },
    /// Setup is complete, but the command has not started. The helper fills in `init_pid`, because
    /// only it knows the init process's PID in the daemon's namespace.
    Ready {
        init_pid: u32,
    },
    /// The command is running. The helper also receives its pidfd, for sending signals.
    Started,
    Failed(Failure),
    /// The command and all its descendants have exited.
    Ended(TaskEnd),
    /// A health check has finished.
    Probed {
        number: u32,
        end: TaskEnd,
    },
    /// A notification has finished.
    Notified {
        number: u32,
        end: TaskEnd,
    },
    /// A container has been created but not started.
    Created {
        container: String,
        /// The engine's warnings about ignored options. Usually empty.
        warnings: String,
        /// The image's health check, in the engine's format. Usually empty.
        check: String,
    },
    /// The Docker Engine rejected a request or did not respond. Contains the error message.
    Refused(String),
    /// An unrecognized report from another version.
    Unknown,
}

/// A command's exit status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TaskEnd {
    Exited(i32),
    Signalled(i32),
    /// The OOM killer killed the command, or a process that its shell was waiting for.
    OutOfMemory {
        is_at_own_limit: bool,
    },
}

impl Request {
    pub(super) fn encode(&self) -> Vec<u8> {
        let empty = wire::Empty {};
        let request = match self.clone() {
            Self::Begin => WireRequest::Begin(empty),
            Self::Mapped => WireRequest::Mapped(empty),
            Self::Go => WireRequest::Go(empty),
            Self::Signal { signal } => WireRequest::Signal(signal),
            Self::Stop { signal, grace_ms } => {
                WireRequest::Stop(wire::StopTask { signal, grace_ms })
            }
            Self::Probe { number } => WireRequest::Probe(number),
            Self::EndProbe => WireRequest::EndProbe(empty),
            Self::Notify { number, notification } => {
                let notification = Some(match notification {
                    Notification::Signal(signal) => WireNotification::Signal(signal),
                    Notification::HandledSignal(signal) => WireNotification::HandledSignal(signal),
                    Notification::Command(command) => WireNotification::Command(command),
                });
                WireRequest::Notify(wire::Notify { number, notification })
            }
            Self::EndNotify => WireRequest::EndNotify(empty),
            Self::Unknown => return message::encode(&wire::LaunchRequest { request: None }),
        };
        message::encode(&wire::LaunchRequest { request: Some(request) })
    }

    /// Decodes a request. One that only a newer daemon knows becomes `Unknown`, because a helper
    /// outlives the daemon that started it.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message: wire::LaunchRequest = message::decode(bytes)?;
        let Some(request) = message.request else { return Ok(Self::Unknown) };

        Ok(match request {
            WireRequest::Begin(_) => Self::Begin,
            WireRequest::Mapped(_) => Self::Mapped,
            WireRequest::Go(_) => Self::Go,
            WireRequest::Signal(signal) => Self::Signal { signal },
            WireRequest::Stop(wire::StopTask { signal, grace_ms }) => {
                Self::Stop { signal, grace_ms }
            }
            WireRequest::Probe(number) => Self::Probe { number },
            WireRequest::EndProbe(_) => Self::EndProbe,
            WireRequest::Notify(wire::Notify { number, notification }) => {
                let notification = match notification {
                    Some(WireNotification::Signal(signal)) => Notification::Signal(signal),
                    Some(WireNotification::HandledSignal(signal)) => {
                        Notification::HandledSignal(signal)
                    }
                    Some(WireNotification::Command(command)) => Notification::Command(command),
                    None => return Ok(Self::Unknown),
                };
                Self::Notify { number, notification }
            }
            WireRequest::EndNotify(_) => Self::EndNotify,
        })
    }
}

/// Truncates text from the engine to fit in a message.
fn truncate(text: &str) -> String {
    text.get(..text.floor_char_boundary(SUBJECT_BYTES_MAX)).unwrap_or_default().to_owned()
}

impl TaskEnd {
    /// A shell's exit code when its command is killed by SIGKILL.
    pub(super) const KILLED_CODE: i32 = 128 + libc::SIGKILL;

    pub(super) fn is_killed(self) -> bool {
        matches!(self, Self::Signalled(libc::SIGKILL) | Self::Exited(Self::KILLED_CODE))
    }

    fn to_message(self) -> wire::TaskEnd {
        let end = match self {
            Self::Exited(code) => End::Exited(code),
            Self::Signalled(signal) => End::Signalled(signal),
            Self::OutOfMemory { .. } => End::Signalled(libc::SIGKILL),
        };
        wire::TaskEnd {
            end: Some(end),
            is_out_of_memory: matches!(self, Self::OutOfMemory { .. }),
            is_at_own_limit: self == Self::OutOfMemory { is_at_own_limit: true },
        }
    }

    /// Encodes the outcome of the health check or notification with this number.
    fn to_outcome(self, number: u32) -> wire::Probed {
        wire::Probed { number, end: Some(self.to_message()) }
    }

    fn from_message(message: Option<wire::TaskEnd>) -> Result<Self, DecodeError> {
        let wire::TaskEnd { end, is_out_of_memory, is_at_own_limit } =
            message.ok_or(DecodeError)?;
        match end.ok_or(DecodeError)? {
            _ if is_out_of_memory => Ok(Self::OutOfMemory { is_at_own_limit }),
            End::Exited(code) => Ok(Self::Exited(code)),
            End::Signalled(signal) => Ok(Self::Signalled(signal)),
        }
    }
}

impl Report {
    /// Encodes a report. The engine's warnings and errors are truncated to fit in one datagram.
    pub(super) fn encode(&self) -> Vec<u8> {
        let report = match self.clone() {
            Self::MapIds { first, count } => WireReport::MapIds(wire::MapIds { first, count }),
            Self::Ready { init_pid } => WireReport::Ready(init_pid),
            Self::Started => WireReport::Started(wire::Empty {}),
            Self::Failed(failure) => WireReport::Failed(wire::LaunchFailure {
                step: failure.step.number().into(),
                errno: failure.errno.raw_os_error(),
                subject: failure.subject,
            }),
            Self::Ended(end) => WireReport::Ended(end.to_message()),
            Self::Probed { number, end } => WireReport::Probed(end.to_outcome(number)),
            Self::Notified { number, end } => WireReport::Notified(end.to_outcome(number)),
            Self::Created { container, warnings, check } => {
                let warnings = truncate(&warnings);
                WireReport::Created(wire::ContainerCreated { container, warnings, check })
            }
            Self::Refused(text) => WireReport::Refused(truncate(&text)),
            Self::Unknown => return message::encode(&wire::LaunchReport { report: None }),
        };
        message::encode(&wire::LaunchReport { report: Some(report) })
    }

    /// Decodes a report. One that only another version knows becomes `Unknown`.
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        let message: wire::LaunchReport = message::decode(bytes)?;
        let Some(report) = message.report else { return Ok(Self::Unknown) };

        Ok(match report {
            WireReport::MapIds(wire::MapIds { first, count }) => Self::MapIds { first, count },
            WireReport::Ready(init_pid) => Self::Ready { init_pid },
            WireReport::Started(_) => Self::Started,
            WireReport::Failed(wire::LaunchFailure { step, errno, subject }) => {
                let step = u8::try_from(step).ok().and_then(LaunchStep::from_number);
                let error = std::io::Error::from_raw_os_error(errno);
                Self::Failed(Failure::new(step.ok_or(DecodeError)?, &subject, error))
            }
            WireReport::Ended(end) => Self::Ended(TaskEnd::from_message(Some(end))?),
            WireReport::Probed(wire::Probed { number, end }) => {
                Self::Probed { number, end: TaskEnd::from_message(end)? }
            }
            WireReport::Notified(wire::Probed { number, end }) => {
                Self::Notified { number, end: TaskEnd::from_message(end)? }
            }
            WireReport::Created(wire::ContainerCreated { container, warnings, check }) => {
                Self::Created { container, warnings, check }
            }
            WireReport::Refused(text) => Self::Refused(text),
        })
    }
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;

    use super::*;

    fn requests() -> [Request; 7] {
        [
            Request::Begin,
            Request::Mapped,
            Request::Go,
            Request::Signal { signal: 1 },
            Request::Stop { signal: 15, grace_ms: u64::MAX },
            Request::Probe { number: 3 },
            Request::EndProbe,
        ]
    }

    fn reports() -> [Report; 10] {
        [
            Report::MapIds { first: 1 << 20, count: 65_536 },
            Report::Ready { init_pid: 77 },
            Report::Started,
            Report::Failed(Failure::new(LaunchStep::Proc, "/proc", Errno::PERM)),
            Report::Ended(TaskEnd::Exited(3)),
            Report::Ended(TaskEnd::Signalled(9)),
            Report::Probed { number: 3, end: TaskEnd::Exited(1) },
            Report::Probed { number: 4, end: TaskEnd::Signalled(9) },
            Report::Created {
                container: "0af1".to_owned(),
                warnings: "no swap".to_owned(),
                check: "{}".to_owned(),
            },
            Report::Refused("no such image".to_owned()),
        ]
    }

    #[test]
    fn messages_match_golden_bytes() {
        let messages = requests().iter().map(Request::encode).collect::<Vec<_>>();
        coffer_testkit::assert_golden("launch-requests", &messages.concat());
        let messages = reports().iter().map(Report::encode).collect::<Vec<_>>();
        coffer_testkit::assert_golden("launch-reports", &messages.concat());
    }

    #[test]
    fn messages_round_trip() {
        for request in requests() {
            assert_eq!(Request::decode(&request.encode()), Ok(request));
        }
        for report in reports() {
            assert_eq!(Report::decode(&report.encode()), Ok(report));
        }
    }

    // Covers case 52 in docs/attacks.md.
    #[test]
    fn corrupted_messages_never_panic() {
        let encoded = reports().map(|report| report.encode());
        let positions =
            encoded.iter().flat_map(|bytes| (0..bytes.len()).map(move |index| (bytes, index)));
        for (bytes, index) in positions {
            let mut corrupted = bytes.clone();
            corrupted[index] ^= 0xff;
            if let Ok(report) = Report::decode(&corrupted) {
                assert_eq!(Report::decode(&report.encode()), Ok(report), "{index}");
            }
        }
    }

    #[test]
    fn unknown_messages_are_tolerated_but_unknown_steps_fail() {
        let unknown = [0xc2, 0x3e, 0];
        assert_eq!(Request::decode(&unknown), Ok(Request::Unknown));
        assert_eq!(Report::decode(&unknown), Ok(Report::Unknown));
        let failure = wire::LaunchFailure { step: 200, errno: 1, subject: String::new() };
        let report = wire::LaunchReport { report: Some(WireReport::Failed(failure)) };
        assert_eq!(Report::decode(&message::encode(&report)), Err(DecodeError));
    }
}
