//! Handles the trailing newline that `echo` adds. The newline would become part of a password, so
//! the CLI either trims it or prints a warning.

use super::SecretError;
use crate::out;
use crate::plaintext::Plaintext;

/// Trims one trailing newline from each value if requested. Otherwise warns about values that look
/// like `echo` output.
pub(super) fn trim_or_warn(
    values: &mut [(String, Plaintext)],
    should_trim: bool,
) -> Result<(), SecretError> {
    let is_single = values.len() == 1;
    for (name, value) in values {
        if should_trim {
            value.trim_newline();
            if value.size_bytes() == 0 {
                return Err(SecretError::OnlyNewline(name.clone()));
            }
        } else if value.looks_like_echo() {
            let suffix = if is_single { String::new() } else { format!(" of {name}") };
            out::error_line(format_args!(
                "the value{suffix} ends with a newline; if that is unintended, use printf or pass --trim-newline"
            ));
        }
    }
    Ok(())
}
