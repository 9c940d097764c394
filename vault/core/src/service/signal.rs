//! Signals that can be sent to a task, parsed from a name or number.

use std::fmt;

/// A Linux signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Signal(u8);

/// An error for an unknown signal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown signal: expected a name such as SIGHUP or a number from 1 to 64")]
pub struct SignalError;

/// The names of the standard signals, starting at number 1.
const NAMES: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2",
    "PIPE", "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG",
    "XCPU", "XFSZ", "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];
/// The first real-time signal available to applications. The C library reserves the two before it.
const REAL_TIME_FIRST: u8 = 34;
const LAST: u8 = 64;

impl Signal {
    pub const TERM: Self = Self(15);

    /// Parses a signal such as `SIGHUP`, `hup`, `1` or `SIGRTMIN+3`.
    pub fn parse(text: &str) -> Result<Self, SignalError> {
        if let Ok(number) = text.parse() {
            return Self::from_number(number);
        }
        let upper = text.to_ascii_uppercase();
        let name = upper.strip_prefix("SIG").unwrap_or(&upper);
        if let Some(number) =
            (1..).zip(NAMES).find_map(|(n, candidate)| (candidate == name).then_some(n))
        {
            return Ok(Self(number));
        }
        let suffix = name.strip_prefix("RTMIN").ok_or(SignalError)?;
        let offset = match suffix.strip_prefix('+') {
            Some(digits) => digits.parse::<u8>().map_err(|_| SignalError)?,
            None if suffix.is_empty() => 0,
            None => return Err(SignalError),
        };
        Self::from_number(REAL_TIME_FIRST.saturating_add(offset).into())
    }

    /// Accepts the number of a signal that can be sent.
    pub fn from_number(number: u32) -> Result<Self, SignalError> {
        let number = u8::try_from(number).map_err(|_| SignalError)?;
        let is_known = (1..=31).contains(&number) || (REAL_TIME_FIRST..=LAST).contains(&number);
        if is_known { Ok(Self(number)) } else { Err(SignalError) }
    }

    pub fn number(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Signal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = usize::from(self.0).checked_sub(1).and_then(|index| NAMES.get(index));
        match (name, self.0.checked_sub(REAL_TIME_FIRST)) {
            (Some(name), _) => write!(f, "SIG{name}"),
            (None, Some(0) | None) => f.write_str("SIGRTMIN"),
            (None, Some(offset)) => write!(f, "SIGRTMIN+{offset}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signal_is_parsed_from_name_or_number() {
        for (text, expected) in [
            ("SIGTERM", Ok((15, "SIGTERM"))),
            ("hup", Ok((1, "SIGHUP"))),
            ("9", Ok((9, "SIGKILL"))),
            ("SIGRTMIN", Ok((34, "SIGRTMIN"))),
            ("SIGRTMIN+3", Ok((37, "SIGRTMIN+3"))),
            ("64", Ok((64, "SIGRTMIN+30"))),
            ("0", Err(SignalError)),
            ("32", Err(SignalError)),
            ("65", Err(SignalError)),
            ("SIGRTMIN+31", Err(SignalError)),
            ("SIGRTMIN3", Err(SignalError)),
            ("SIG", Err(SignalError)),
            ("", Err(SignalError)),
        ] {
            let parsed = Signal::parse(text).map(|signal| (signal.number(), signal.to_string()));
            assert_eq!(parsed, expected.map(|(n, name)| (n, name.to_owned())), "{text:?}");
        }
    }
}
