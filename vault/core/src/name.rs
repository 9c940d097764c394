//! Names of objects: one rule for each kind, checked once at the edge.
//!
//! Names are compared without case and shown as they were given.

use std::fmt;
use std::sync::Arc;

use crate::limits::{NAME_BYTES_MAX, SERVICE_NAME_BYTES_MAX, TARGET_BYTES_MAX, TARGET_DEPTH_MAX};

/// Why text is no name. The texts are Swarm's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("name must be provided")]
    Missing,
    #[error(
        "invalid name, only 64 [a-zA-Z0-9-_.] characters allowed, and the start and end character must be [a-zA-Z0-9]"
    )]
    NotASecretName,
    #[error("meta: name must be provided")]
    ServiceMissing,
    #[error("name must be valid as a DNS name component")]
    NotADnsLabel,
    #[error("name must be 63 characters or fewer")]
    ServiceTooLong,
}

/// The name of a secret or a config. Copies share the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SecretName(Arc<str>);

impl SecretName {
    /// Takes a name by Swarm's rule.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::Missing);
        }
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let fits = text.len() <= NAME_BYTES_MAX
            && text.bytes().all(inner)
            && starts_and_ends(text, |byte| byte.is_ascii_alphanumeric());
        if fits { Ok(Self(text.into())) } else { Err(NameError::NotASecretName) }
    }

    /// The name as it is compared: the same text, where it is in lower case already.
    pub fn folded(&self) -> Folded {
        if self.0.bytes().any(|byte| byte.is_ascii_uppercase()) {
            return Folded::of(&self.0);
        }
        Folded(Arc::clone(&self.0))
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The same text, and not a copy of it.
    pub fn shared(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

/// The name of a service: one DNS label, with underscores allowed inside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceName(Box<str>);

impl ServiceName {
    /// Takes a name by Swarm's rule.
    pub fn parse(text: &str) -> Result<Self, NameError> {
        if text.is_empty() {
            return Err(NameError::ServiceMissing);
        }
        let inner = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let ends = starts_and_ends(text, |byte| byte.is_ascii_alphanumeric());
        if !text.bytes().all(inner) || !ends {
            return Err(NameError::NotADnsLabel);
        }
        if text.len() > SERVICE_NAME_BYTES_MAX {
            return Err(NameError::ServiceTooLong);
        }
        Ok(Self(text.into()))
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

fn starts_and_ends(text: &str, fits: impl Fn(u8) -> bool) -> bool {
    let bytes = text.as_bytes();
    bytes.first().copied().is_some_and(&fits) && bytes.last().copied().is_some_and(&fits)
}

/// A name as it is compared: in lower case. Copies share the text: a map that shares its structure copies
/// its keys with every change.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folded(Arc<str>);

impl Folded {
    /// Folds any text; what is no name then finds nothing.
    pub fn of(text: &str) -> Self {
        let is_folded = text.bytes().all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase());
        if is_folded { Self(text.into()) } else { Self(text.to_lowercase().into()) }
    }

    /// The folded text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// Something that has a unique name.
pub trait Named {
    /// The name, folded for comparison.
    fn folded(&self) -> Folded;
}

/// Where a task finds a file: a path below `/run/secrets`, or an absolute one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target(Box<str>);

/// Why text names no file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetError {
    /// Swarm's text.
    #[error("malformed file secret reference, invalid target file name provided")]
    Missing,
    #[error(
        "a command has its secrets below /run/secrets and its configs below /run/configs: a target elsewhere is for containers"
    )]
    Absolute,
    #[error(
        "a target is a file name or a path: no control character, no part that is empty, is '.' or starts with '..'"
    )]
    NotAFileName,
    #[error("a target has at most 255 bytes")]
    TooLong,
    #[error(
        "a target is in {TARGET_DEPTH_MAX} directories at most, below /run/secrets or /run/configs"
    )]
    TooDeep,
}

impl Target {
    /// Takes a file name or a path that has one spelling, and stays clear of the names that begin with `..`.
    pub fn parse(text: &str) -> Result<Self, TargetError> {
        if text.is_empty() {
            return Err(TargetError::Missing);
        }
        if text.len() > TARGET_BYTES_MAX {
            return Err(TargetError::TooLong);
        }
        let is_hidden = |part: &str| part.is_empty() || part == "." || part.starts_with("..");
        let is_path = text.strip_prefix('/').unwrap_or(text).split('/').any(is_hidden);
        if is_path || text.chars().any(char::is_control) {
            return Err(TargetError::NotAFileName);
        }
        Ok(Self(text.into()))
    }

    /// Whether it begins at the root.
    pub fn is_absolute(&self) -> bool {
        self.0.starts_with('/')
    }

    /// The file's name.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

/// A name is a word, and no text.
const VARIABLE_BYTES_MAX: usize = 255;

/// The name of an environment variable, as shells take it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VariableName(Box<str>);

/// Why text names no environment variable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the name of an environment variable has at most {VARIABLE_BYTES_MAX} letters, digits and '_', and no digit first, as in env=DB_PASSWORD"
)]
pub struct VariableNameError;

impl VariableName {
    /// Takes a name that every shell knows as one.
    pub fn parse(text: &str) -> Result<Self, VariableNameError> {
        let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
        let fits = text.len() <= VARIABLE_BYTES_MAX
            && text.bytes().all(is_inner)
            && text.bytes().next().is_some_and(|first| !first.is_ascii_digit());
        if fits { Ok(Self(text.into())) } else { Err(VariableNameError) }
    }

    /// The name as it was given.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

macro_rules! shown {
    ($($name:ty),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                out.write_str(&self.0)
            }
        }
    )*};
}
shown!(SecretName, ServiceName, Folded, Target, VariableName);

#[cfg(test)]
mod tests {
    use super::*;

    // Case 1.
    #[test]
    fn secret_names_follow_swarms_rule() {
        let longest = "a".repeat(64);
        let too_long = "a".repeat(65);
        for good in ["a", "A-b_c.d", "0", "my.sec_1", longest.as_str()] {
            assert_eq!(SecretName::parse(good).unwrap().as_str(), good);
        }
        for bad in [
            "-a",
            "a-",
            ".a",
            "a.",
            "_a",
            "a_",
            "a b",
            "a/b",
            "a\\b",
            "a\0",
            "a\n",
            "..",
            "%2e",
            "\u{202e}a",
            "\u{e4}",
            too_long.as_str(),
        ] {
            assert_eq!(SecretName::parse(bad), Err(NameError::NotASecretName), "{bad:?}");
        }
        assert_eq!(SecretName::parse(""), Err(NameError::Missing));
    }

    #[test]
    fn secret_names_are_compared_in_lower_case() {
        for (text, folded) in [("Db-Password", "db-password"), ("db_1", "db_1")] {
            let name = SecretName::parse(text).unwrap();
            assert_eq!(name.folded(), Folded::of(text));
            assert_eq!(name.folded().as_str(), folded);
        }
    }

    // Case 1.
    #[test]
    fn service_names_are_dns_labels() {
        for (text, expected) in [
            ("web", Ok("web")),
            ("w-e_b", Ok("w-e_b")),
            ("", Err(NameError::ServiceMissing)),
            ("web.1", Err(NameError::NotADnsLabel)),
            ("-web", Err(NameError::NotADnsLabel)),
            ("web-", Err(NameError::NotADnsLabel)),
        ] {
            let parsed = ServiceName::parse(text);
            assert_eq!(
                parsed.as_ref().map(ServiceName::as_str),
                expected.as_ref().copied(),
                "{text}"
            );
        }
        assert_eq!(ServiceName::parse(&"a".repeat(63)).unwrap().as_str().len(), 63);
        assert_eq!(ServiceName::parse(&"a".repeat(64)), Err(NameError::ServiceTooLong));
    }

    #[test]
    fn a_target_is_as_long_as_a_file_name_may_be() {
        let longest = "a".repeat(TARGET_BYTES_MAX);
        assert_eq!(Target::parse(&longest).unwrap().as_str(), longest);
        assert_eq!(Target::parse(&format!("{longest}a")), Err(TargetError::TooLong));
    }

    #[test]
    fn variables_have_names_that_every_shell_knows() {
        let longest = "A".repeat(VARIABLE_BYTES_MAX);
        for good in ["DB", "_", "db_2", longest.as_str()] {
            assert_eq!(VariableName::parse(good).unwrap().as_str(), good);
        }
        let too_long = format!("{longest}A");
        for bad in ["", "2", "2DB", "DB-1", "DB=x", "D B", "DB\0", "\u{e4}", too_long.as_str()] {
            assert_eq!(VariableName::parse(bad), Err(VariableNameError), "{bad:?}");
        }
    }

    // Cases 3, 4.
    #[test]
    fn targets_are_plain_file_names_or_plain_paths() {
        for (text, expected) in [
            ("db", Ok(())),
            (".hidden", Ok(())),
            ("", Err(TargetError::Missing)),
            ("/etc/passwd", Ok(())),
            ("/", Err(TargetError::NotAFileName)),
            ("/etc/", Err(TargetError::NotAFileName)),
            ("/etc//passwd", Err(TargetError::NotAFileName)),
            ("/etc/../passwd", Err(TargetError::NotAFileName)),
            ("../../etc/passwd", Err(TargetError::NotAFileName)),
            ("..data", Err(TargetError::NotAFileName)),
            (".", Err(TargetError::NotAFileName)),
            ("a/b", Ok(())),
            ("a/", Err(TargetError::NotAFileName)),
            ("a/../b", Err(TargetError::NotAFileName)),
            ("a/..data/b", Err(TargetError::NotAFileName)),
            ("a\0", Err(TargetError::NotAFileName)),
            ("a\n", Err(TargetError::NotAFileName)),
        ] {
            assert_eq!(Target::parse(text).map(|_| ()), expected, "{text:?}");
        }
        assert_eq!(Target::parse(&"a".repeat(256)), Err(TargetError::TooLong));
    }
}
