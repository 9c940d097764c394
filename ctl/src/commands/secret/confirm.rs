//! Confirmation prompts for irreversible actions.

use std::io::{self, BufRead, IsTerminal};

use super::SecretError;
use crate::exit::Failure;
use crate::host::Host;
use crate::limits::CONFIRMATION_BYTES_MAX;
use crate::out;

/// Asks for confirmation, and fails if standard input is not a terminal.
pub(crate) fn ask(host: &Host, question: &str) -> Result<(), SecretError> {
    if !io::stdin().is_terminal() {
        return Err(SecretError::ConfirmationRequired);
    }
    if is_confirmed(host, question) { Ok(()) } else { Err(SecretError::Cancelled) }
}

/// Asks whether to go on, unless `yes`. Without a terminal, `effect` explains why it must be passed.
pub(crate) fn proceed(host: &Host, yes: bool, effect: &str) -> Result<(), Failure> {
    if yes {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::new(format_args!("{effect}; pass --yes to confirm")));
    }
    is_confirmed(host, "Continue?").ok_or_else(|| Failure::new("canceled; nothing was changed"))
}

/// Asks a yes-or-no question. For a remote cluster, the prompt includes the context's name, in case
/// the user has forgotten which context is active.
pub(crate) fn is_confirmed(host: &Host, question: &str) -> bool {
    let prefix = host.context().map_or_default(|_| format!("In {host}: "));
    out::prompt(&format!("{prefix}{question} [y/N] "));
    is_yes(io::stdin().lock())
}

fn is_yes(input: impl BufRead) -> bool {
    let mut line = String::new();
    let result = input.take(CONFIRMATION_BYTES_MAX).read_line(&mut line);
    result.is_ok() && ["y", "yes"].contains(&line.trim().to_lowercase().as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_or_yes_confirms() {
        for (input, expected) in [
            ("y\n", true),
            ("Y\n", true),
            (" yes \n", true),
            ("y", true),
            ("", false),
            ("\n", false),
            ("n\n", false),
            ("yess\n", false),
            ("\ny\n", false),
        ] {
            assert_eq!(is_yes(input.as_bytes()), expected, "{input:?}");
        }
        assert!(!is_yes([b'y', 0xff, b'\n'].as_slice()));
    }
}
