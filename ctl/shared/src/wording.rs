//! Text that the console and the command line share.

pub mod access;
pub mod audit;
pub mod exposure;

use std::io;

/// Formats an OS error without its code, such as `no such file or directory`.
pub fn os_error(error: &io::Error) -> String {
    let text = error.to_string();
    let message = text.split(" (os error").next().unwrap_or_default();
    let mut chars = message.chars();
    match chars.next() {
        Some(first) => first.to_lowercase().chain(chars).collect(),
        None => "unknown error".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn os_error_omits_error_code() {
        let missing = std::fs::File::open("/nonexistent/file").unwrap_err();
        assert_eq!(os_error(&missing), "no such file or directory");
        assert_eq!(os_error(&io::Error::other("Odd")), "odd");
    }
}
