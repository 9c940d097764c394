//! Secret drivers: plugins that supply secret values.

use std::fmt;

use crate::limits::DRIVER_NAME_BYTES_MAX;

/// A plugin name. It also names the plugin's socket, so it must be a single plain word.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DriverName(Box<str>);

/// The external source of a secret's values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Driver {
    pub name: DriverName,
    /// The refresh interval, or 0 to refresh only on demand.
    pub refresh_secs: u32,
}

/// An error for an invalid driver name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "invalid driver name: use at most {DRIVER_NAME_BYTES_MAX} letters, digits, '_', '.' and '-', starting with a letter or digit"
)]
pub struct DriverNameError;

impl DriverName {
    pub fn parse(text: &str) -> Result<Self, DriverNameError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
        let is_valid = text.len() <= DRIVER_NAME_BYTES_MAX
            && text.bytes().next().is_some_and(|byte| byte.is_ascii_alphanumeric())
            && text.bytes().all(is_allowed);
        if is_valid { Ok(Self(text.into())) } else { Err(DriverNameError) }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for DriverName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn driver_name_must_be_a_plain_word() {
        for text in ["vault", "a.b_c-1", "0"] {
            assert_eq!(DriverName::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "../x", ".x", "a/b", "a b", &"a".repeat(DRIVER_NAME_BYTES_MAX + 1)] {
            assert_eq!(DriverName::parse(text), Err(DriverNameError), "{text:?}");
        }
    }
}
