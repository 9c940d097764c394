//! The one setting from which the managers' timeouts are derived, and the reasons for which the
//! leader changes.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::number::saturate;
use crate::time::parse_duration;

/// The interval between the leader's heartbeats. It does not depend on the election timeout, so
/// that managers with different timeouts work together.
pub const HEARTBEAT_MS: u64 = 100;

const DEFAULT_MS: u64 = 1_000;
/// With less, a candidate could start over before a heartbeat from the winner reaches it.
const MIN_MS: u64 = 300;
/// With more, an election could outlast a call that is waiting for it.
const MAX_MS: u64 = 5_000;

/// How long the leader and its majority may be out of touch without causing an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ElectionTimeout {
    millis: u64,
}

/// The error for an election timeout that is not a duration in the allowed range.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected a duration from {MIN_MS}ms to {}s, such as 2s", MAX_MS / 1_000)]
pub struct ElectionTimeoutError;

impl ElectionTimeout {
    pub fn from_millis(millis: u64) -> Result<Self, ElectionTimeoutError> {
        (MIN_MS..=MAX_MS).contains(&millis).then_some(Self { millis }).ok_or(ElectionTimeoutError)
    }

    pub fn millis(self) -> u64 {
        self.millis
    }

    /// Adjusts a limit that was chosen for the default timeout. It never shrinks, because such
    /// limits also allow for busy machines, which a fast network does not make faster.
    pub fn scale_ms(self, default_ms: u64) -> u64 {
        default_ms.saturating_mul(self.millis.max(DEFAULT_MS)) / DEFAULT_MS
    }

    /// Like `scale_ms`, for a duration.
    pub fn scale(self, default: Duration) -> Duration {
        Duration::from_millis(self.scale_ms(saturate::<u64>(default.as_millis())))
    }
}

impl Default for ElectionTimeout {
    fn default() -> Self {
        Self { millis: DEFAULT_MS }
    }
}

impl FromStr for ElectionTimeout {
    type Err = ElectionTimeoutError;

    fn from_str(text: &str) -> Result<Self, ElectionTimeoutError> {
        Self::from_millis(parse_duration(text).ok_or(ElectionTimeoutError)? / 1_000_000)
    }
}

impl fmt::Display for ElectionTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.millis.is_multiple_of(1_000) {
            write!(f, "{}s", self.millis / 1_000)
        } else {
            write!(f, "{}ms", self.millis)
        }
    }
}

/// Why a manager became the leader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ElectionReason {
    Startup,
    Timeout,
    Shutdown,
    Demotion,
    HungDisk,
    FullDisk,
    WrongClock,
    /// The leader gave no reason that this version knows.
    #[default]
    Unknown,
}

impl ElectionReason {
    pub const ALL: [Self; 8] = [
        Self::Startup,
        Self::Timeout,
        Self::Shutdown,
        Self::Demotion,
        Self::HungDisk,
        Self::FullDisk,
        Self::WrongClock,
        Self::Unknown,
    ];

    /// Returns the word for this reason in metrics, logs and messages between managers.
    pub fn label(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Timeout => "timeout",
            Self::Shutdown => "shutdown",
            Self::Demotion => "demotion",
            Self::HungDisk => "hung_disk",
            Self::FullDisk => "full_disk",
            Self::WrongClock => "wrong_clock",
            Self::Unknown => "unknown",
        }
    }

    pub fn from_label(label: &str) -> Self {
        Self::ALL.into_iter().find(|reason| reason.label() == label).unwrap_or_default()
    }

    pub fn explanation(self) -> &'static str {
        match self {
            Self::Startup => "there was none when the new one started",
            Self::Timeout => "the previous one was silent for too long, or lost its majority",
            Self::Shutdown => "the previous one was stopping",
            Self::Demotion => "the previous one was being demoted",
            Self::HungDisk => "the previous one's disk was not responding",
            Self::FullDisk => "the previous one's disk was nearly full",
            Self::WrongClock => "the previous one's clock disagreed with the others",
            Self::Unknown => "the new one runs another version, and gave no known reason",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_must_be_in_the_allowed_range() {
        for text in ["300ms", "1s", "1500ms", "5s"] {
            assert_eq!(text.parse::<ElectionTimeout>().unwrap().to_string(), text);
        }
        for text in ["", "0", "2", "299ms", "5001ms", "1h", "-1s", "soon"] {
            assert_eq!(text.parse::<ElectionTimeout>(), Err(ElectionTimeoutError), "{text}");
        }
    }

    #[test]
    fn limits_grow_with_the_timeout_but_never_shrink() {
        for (millis, expected) in [(300, 2_000), (1_000, 2_000), (2_500, 5_000)] {
            let timeout = ElectionTimeout::from_millis(millis).unwrap();
            assert_eq!(timeout.scale(Duration::from_secs(2)).as_millis(), expected, "{millis}");
        }
    }

    #[test]
    fn reasons_are_recognized_by_their_labels() {
        for reason in ElectionReason::ALL {
            assert_eq!(ElectionReason::from_label(reason.label()), reason);
        }
        assert_eq!(ElectionReason::from_label(""), ElectionReason::Unknown);
    }
}
