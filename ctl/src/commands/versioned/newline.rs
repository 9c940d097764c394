//! The newline that `echo` writes behind a value. It is a part of the value, and a password with it is another one: so it is
//! taken away, or spoken of.

use super::VersionedError;
use crate::out;
use crate::plaintext::Plaintext;

/// Takes one newline from the end of each value, if that is wanted, and otherwise says which of them end as `echo` ends them.
pub(super) fn settle(
    values: &mut [(String, Plaintext)],
    is_trimmed: bool,
) -> Result<(), VersionedError> {
    let is_alone = values.len() == 1;
    for (name, value) in values {
        if is_trimmed {
            value.trim_newline();
            if value.size_bytes() == 0 {
                return Err(VersionedError::OnlyNewline(name.clone()));
            }
        } else if value.is_echoed() {
            let whose = if is_alone { String::new() } else { format!(" of {name}") };
            out::error_line(format_args!(
                "the value{whose} ends with a newline: use printf, or --trim-newline"
            ));
        }
    }
    Ok(())
}
