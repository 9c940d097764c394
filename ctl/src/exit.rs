//! Converts errors to a message on standard error and an exit code.

use std::any::Any;
use std::error::Error;
use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue, ErrorKind};

use crate::session::LoginRequired;
use crate::{args, out};

const CODE_FAILURE: u8 = 1;
/// The exit code when the user must log in again. Codes 2 and 3 are used by `status` and
/// `access apply`.
const CODE_LOGIN_ENDED: u8 = 4;
const CODE_USAGE: u8 = 125;

/// A failed command's message and exit code. Any error converts to a `Failure`, with code 1 unless
/// the caller sets another.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The message, or `None` if the error has already been printed.
    text: Option<String>,
    code: u8,
}

impl Failure {
    pub(crate) fn new(text: impl Display) -> Self {
        Self { text: Some(text.to_string()), code: CODE_FAILURE }
    }

    /// Creates a failure whose message has already been printed.
    pub(crate) fn silent(code: u8) -> Self {
        Self { text: None, code }
    }

    pub(crate) fn with_code(self, code: u8) -> Self {
        Self { code, ..self }
    }

    /// Prints the message now, and returns a failure that has only the exit code.
    pub(crate) fn print(self) -> Self {
        self.text.iter().for_each(|text| out::notice("Error: ", text));
        Self::silent(self.code)
    }

    /// Appends a line to the message.
    pub(crate) fn with_note(self, note: impl Display) -> Self {
        let text = self.text.map_or_else(|| note.to_string(), |text| format!("{text}\n{note}"));
        Self { text: Some(text), code: self.code }
    }

    /// Like `with_note`, but adds nothing to a failure that has no message, since such a failure
    /// may only mean that the output pipe was closed.
    pub(crate) fn with_note_unless_silent(self, note: impl Display) -> Self {
        if self.text.is_some() { self.with_note(note) } else { self }
    }

    /// Creates a failure for an error in setting up the runtime or signal handlers.
    pub(crate) fn startup(error: io::Error) -> Self {
        Self::new(format_args!("cannot start: {error}"))
    }

    pub(crate) fn from_stdin_error(error: io::Error) -> Self {
        Self::new(format_args!("cannot read standard input: {error}"))
    }
}

impl<E: Error + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        let any: &dyn Any = &error;
        match any.downcast_ref::<io::Error>() {
            // The reader closed the pipe, which is not a failure.
            Some(error) if error.kind() == io::ErrorKind::BrokenPipe => Self::silent(0),
            // A bare `io::Error` always comes from writing the output.
            Some(error) => Self::new(format_args!("cannot write the output: {error}")),
            None => Self::new(&error).with_code(exit_code_for(&error)),
        }
    }
}

/// Returns the exit code for an error. An expired login has its own code, so that scripts can
/// detect it.
fn exit_code_for(error: &dyn Error) -> u8 {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    if causes.any(<dyn Error>::is::<LoginRequired>) { CODE_LOGIN_ENDED } else { CODE_FAILURE }
}

/// Combines several errors into one failure, or succeeds if there are none.
pub(crate) fn combine_errors(errors: Vec<impl Error>) -> Result<(), Failure> {
    let Some(code) = errors.iter().map(|error| exit_code_for(error)).max() else { return Ok(()) };
    let text = errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n");
    Err(Failure::new(text).with_code(code))
}

/// Prints the failure's message, if any, and returns the exit code.
pub(crate) fn report(result: Result<(), Failure>) -> ExitCode {
    let Err(Failure { text, code }) = result else { return ExitCode::SUCCESS };
    if let Some(text) = text {
        out::failure(&text);
    }
    ExitCode::from(code)
}

/// Handles a clap error. `--help`, `--version` and a command group without a subcommand print their
/// text and succeed. Parse errors are printed with the usage.
pub(crate) fn handle_clap_error(mut error: clap::Error) -> ExitCode {
    suggest_for_foreign_verb(&mut error);
    let text = error.render().to_string();
    match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayVersion => return show(text),
        ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand | ErrorKind::MissingSubcommand => {
            return show(invoked_command().render_help().to_string());
        }
        _ => {}
    }
    out::failure(&usage_error(&text, &invoked_command().render_usage().to_string()));
    ExitCode::from(CODE_USAGE)
}

/// Friendlier replacements for Rust's integer parsing errors.
const NUMBERS: &[(&str, &str)] = &[
    ("invalid digit found in string", "expected a whole number"),
    ("cannot parse integer from empty string", "expected a whole number"),
    ("number would be zero for non-zero type", "expected 1 or more"),
    ("number too large to fit in target type", "the number is too large"),
];

/// Formats a parse error as the message, the usage and a pointer to `--help`. Clap's own usage line
/// is replaced, because it includes flags that were set through environment variables. Clap's tip
/// to use `--` is removed, because following it would make the argument part of a service's
/// command.
fn usage_error(text: &str, usage: &str) -> String {
    let message = ["\n\nUsage: ", "\n\nFor more information"]
        .iter()
        .fold(text, |text, end| text.split_once(end).map_or(text, |(before, _)| before));
    let lines = message.lines().filter(|line| !line.starts_with("  tip: to pass '"));
    let message = lines.collect::<Vec<_>>().join("\n");
    let message = NUMBERS
        .iter()
        .fold(message, |message, (original, replacement)| message.replace(original, replacement));
    format!("{}\n\n{}\n\nFor more information, try '--help'.", message.trim_end(), usage.trim_end())
}

/// Suggests our commands when the user types a verb from Vault or Doppler that we do not have. Clap
/// only compares spellings, so it would suggest `edit` for `set`.
fn suggest_for_foreign_verb(error: &mut clap::Error) {
    let Some(ContextValue::String(verb)) = error.get(ContextKind::InvalidSubcommand) else {
        return;
    };

    // Each alternative is one of our commands, and what it is for.
    let alternatives: &[(&str, &str)] = match verb.as_str() {
        "set" | "put" | "write" => &[("create", "add one"), ("rotate", "give one a new value")],
        "get" | "show" | "cat" | "view" => &[("read", "print a value"), ("inspect", "see details")],
        "delete" => &[("rm", "remove one")],
        "list" => &[("ls", "list them")],
        "kv" => &[("--help", "work with secrets")],
        _ => return,
    };

    // Directly after `coffer`, such a verb can only be about secrets.
    let invoked = invoked_command();
    let parent = match invoked.find_subcommand("secret") {
        Some(secret) if invoked.get_name() == "coffer" => secret,
        _ => &invoked,
    };
    let parent_name = parent.get_bin_name().unwrap_or_default();

    // Suggest only the commands that exist under this parent. `--help` is always available.
    let tips = alternatives
        .iter()
        .filter(|(name, _)| *name == "--help" || parent.find_subcommand(name).is_some())
        .map(|(name, purpose)| format!("to {purpose}, use '{parent_name} {name}'").into());
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips.collect()));
}

fn show(text: String) -> ExitCode {
    report(out::text(text).map_err(Failure::from))
}

/// Returns the deepest subcommand named on the command line.
fn invoked_command() -> Command {
    let mut command = args::command();
    command.build();
    for word in std::env::args_os().skip(1) {
        if let Some(subcommand) = command.find_subcommand(&word).cloned() {
            command = subcommand;
        }
    }
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_errors_have_consistent_layout_without_misleading_tips() {
        let end = "\n\nUsage: coffer x [OPTIONS]\n\nFor more information, try '--help'.";
        let help_hint = "\n\nFor more information, try '--help'.\n";
        for (text, expected) in [
            ("error: no <A>\n\nUsage: coffer x --host <URL> <A>", "error: no <A>"),
            ("error: 'x': invalid digit found in string", "error: 'x': expected a whole number"),
            ("error: --rm\n\n  tip: to pass '--rm' as a value, use '-- --rm'", "error: --rm"),
            (
                "error: --rm\n\n  tip: there is '--rn'\n  tip: to pass '--rm' as a value, use '-- --rm'",
                "error: --rm\n\n  tip: there is '--rn'",
            ),
        ] {
            let message = usage_error(&format!("{text}{help_hint}"), "Usage: coffer x [OPTIONS]\n");
            assert_eq!(message, format!("{expected}{end}"), "{text}");
        }
    }
}
