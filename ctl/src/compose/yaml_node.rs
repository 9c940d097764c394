//! Typed access to the nodes of a Compose document. Errors include the path to the node.

use std::collections::BTreeMap;
use std::fmt::Display;

use coffer_core::service::Keyword;
use serde_json::Value;

use crate::args::{Words, parse_bytes, parse_duration, parse_ratio, parse_words};
use crate::environment::parse_variable;

/// An error in a Compose file. Messages never include secret values.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ComposeError {
    #[error("{file}: {reason}")]
    Syntax { file: String, reason: String },
    #[error("{path} must be {expected}")]
    Type { path: String, expected: &'static str },
    /// A mapping has an unknown key. The message matches Docker's.
    #[error("{path} Additional property {key} is not allowed")]
    Unknown { path: String, key: String },
    #[error("{path} is not supported: {instead}")]
    Unsupported { path: String, instead: &'static str },
    #[error("invalid interpolation format for {path}; you may need to escape any $ with another $")]
    Variable { path: String },
    #[error("required variable {name} is missing a value: {reason}")]
    VariableMissing { name: String, reason: String },
    #[error("{path} needs exactly one of file, environment, content or external")]
    Source { path: String },
    #[error("{path} is external, so it cannot set {key}")]
    External { path: String, key: &'static str },
    #[error("{path}: {class} {name} is not defined in the top-level '{class}s' section")]
    Undefined { path: String, class: coffer_core::secret::Class, name: String },
    #[error("{path}: {reason}")]
    Refused { path: String, reason: String },
}

/// A value in a Compose document, with its path from the root.
#[derive(Clone)]
pub(super) struct YamlNode<'a> {
    path: String,
    value: &'a Value,
}

impl<'a> YamlNode<'a> {
    pub(super) fn root(value: &'a Value) -> Self {
        Self { path: String::new(), value }
    }

    pub(super) fn path(&self) -> &str {
        if self.path.is_empty() { "(root)" } else { &self.path }
    }

    fn child(&self, name: &str, value: &'a Value) -> Self {
        let path =
            if self.path.is_empty() { name.to_owned() } else { format!("{}.{name}", self.path) };
        Self { path, value }
    }

    /// Returns the named member, or `None` if it is missing or null.
    pub(super) fn member(&self, name: &str) -> Option<Self> {
        let value = self.value.get(name).filter(|value| !value.is_null())?;
        Some(self.child(name, value))
    }

    /// Parses the named member with `parse`, or returns `None` if it is missing or null.
    pub(super) fn optional<T>(
        &self,
        name: &str,
        parse: impl FnOnce(&Self) -> Result<T, ComposeError>,
    ) -> Result<Option<T>, ComposeError> {
        self.member(name).as_ref().map(parse).transpose()
    }

    /// Like `optional`, but a missing member has its type's default value.
    pub(super) fn or_default<T: Default>(
        &self,
        name: &str,
        parse: impl FnOnce(&Self) -> Result<T, ComposeError>,
    ) -> Result<T, ComposeError> {
        Ok(self.optional(name, parse)?.unwrap_or_default())
    }

    /// Like `optional`, but stores the result in `field`. A missing member leaves it unchanged.
    pub(super) fn overwrite<T>(
        &self,
        field: &mut T,
        name: &str,
        parse: impl FnOnce(&Self) -> Result<T, ComposeError>,
    ) -> Result<(), ComposeError> {
        if let Some(member) = self.member(name) {
            *field = parse(&member)?;
        }
        Ok(())
    }

    /// Returns all members except `x-` extensions.
    pub(super) fn members(&self) -> Result<Vec<(&'a str, Self)>, ComposeError> {
        let members = self.value.as_object().ok_or_else(|| self.type_error("a mapping"))?;
        let regular = members.iter().filter(|(name, _)| !name.starts_with("x-"));
        Ok(regular.map(|(name, value)| (name.as_str(), self.child(name, value))).collect())
    }

    /// Rejects keys that are not in `allowed`.
    pub(super) fn check_keys(&self, allowed: &[&str]) -> Result<(), ComposeError> {
        let unknown = self.members()?.into_iter().find(|(name, _)| !allowed.contains(name));
        match unknown {
            Some((name, _)) => {
                Err(ComposeError::Unknown { path: self.path().to_owned(), key: name.to_owned() })
            }
            None => Ok(()),
        }
    }

    pub(super) fn type_error(&self, expected: &'static str) -> ComposeError {
        ComposeError::Type { path: self.path().to_owned(), expected }
    }

    pub(super) fn is_mapping(&self) -> bool {
        self.value.is_object()
    }

    /// Parses a size. A bare number is in bytes.
    pub(super) fn bytes(&self) -> Result<u64, ComposeError> {
        parse_bytes(&self.text()?).map_err(|_| self.type_error("a size such as 512m"))
    }

    pub(super) fn is_text(&self) -> bool {
        self.value.is_string()
    }

    /// Returns the value as a string, converting numbers and booleans.
    pub(super) fn text(&self) -> Result<String, ComposeError> {
        match self.value {
            Value::String(text) => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            Value::Bool(boolean) => Ok(boolean.to_string()),
            Value::Null | Value::Array(_) | Value::Object(_) => Err(self.type_error("a string")),
        }
    }

    /// Parses a number. Strings are also accepted, since variables expand to strings.
    pub(super) fn number(&self) -> Result<u64, ComposeError> {
        let number = self.value.as_u64().or_else(|| self.value.as_str()?.parse().ok());
        number.ok_or_else(|| self.type_error("a whole number"))
    }

    pub(super) fn small_number(&self) -> Result<u32, ComposeError> {
        u32::try_from(self.number()?).map_err(|_| self.type_error("a smaller number"))
    }

    /// Parses a number from 0 to 1 into thousandths.
    pub(super) fn permille(&self) -> Result<u32, ComposeError> {
        parse_ratio(&self.text()?).map_err(|_| self.type_error("a number from 0 to 1"))
    }

    pub(super) fn boolean(&self) -> Result<bool, ComposeError> {
        match (self.value, self.value.as_str()) {
            (Value::Bool(boolean), _) => Ok(*boolean),
            (_, Some("true" | "yes" | "on")) => Ok(true),
            (_, Some("false" | "no" | "off")) => Ok(false),
            _ => Err(self.type_error("a boolean")),
        }
    }

    /// Parses a duration into nanoseconds.
    pub(super) fn duration_ns(&self) -> Result<u64, ComposeError> {
        let parsed = self.value.as_str().and_then(|text| parse_duration(text).ok());
        parsed.ok_or_else(|| self.type_error("a duration such as 10s or 1m30s"))
    }

    /// Parses one of the keywords of `T`.
    pub(super) fn word<T: Keyword>(&self, expected: &'static str) -> Result<T, ComposeError> {
        T::parse_word(&self.text()?).ok_or_else(|| self.type_error(expected))
    }

    /// Parses a string with `parse`, adding the path to any error.
    pub(super) fn parse_with<T, E: Display>(
        &self,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, ComposeError> {
        parse(&self.text()?).map_err(|error| self.value_error(error))
    }

    pub(super) fn value_error(&self, reason: impl Display) -> ComposeError {
        ComposeError::Refused { path: self.path().to_owned(), reason: reason.to_string() }
    }

    pub(super) fn unsupported_error(&self, instead: &'static str) -> ComposeError {
        ComposeError::Unsupported { path: self.path().to_owned(), instead }
    }

    pub(super) fn list(&self) -> Result<Vec<Self>, ComposeError> {
        let list = self.value.as_array().ok_or_else(|| self.type_error("a list"))?;
        let node = |(index, value)| self.child(&format!("[{index}]"), value);
        Ok(list.iter().enumerate().map(node).collect())
    }

    /// Parses a list of strings, or a single string.
    pub(super) fn texts(&self) -> Result<Vec<String>, ComposeError> {
        if self.is_text() {
            return Ok(vec![self.text()?]);
        }
        self.list()?.iter().map(Self::text).collect()
    }

    /// Parses a command, given as a list or as a string that is split like a shell command.
    pub(super) fn words(&self) -> Result<Vec<String>, ComposeError> {
        if !self.is_text() {
            return self.texts();
        }
        let Words(words) = parse_words(&self.text()?).map_err(|_| self.type_error("a command"))?;
        Ok(words)
    }

    /// Parses a mapping or a list of `NAME=VALUE` entries.
    pub(super) fn pairs(&self) -> Result<Vec<(String, Option<String>)>, ComposeError> {
        if self.value.is_array() {
            return Ok(self.texts()?.iter().map(|text| parse_variable(text)).collect());
        }

        let members =
            self.value.as_object().ok_or_else(|| self.type_error("a mapping or a list"))?;
        members.keys().map(|name| Ok((name.clone(), self.optional(name, Self::text)?))).collect()
    }

    /// Like `pairs`, but a name without a value maps to an empty string.
    pub(super) fn text_map(&self) -> Result<BTreeMap<String, String>, ComposeError> {
        Ok(self.pairs()?.into_iter().map(|(key, value)| (key, value.unwrap_or_default())).collect())
    }
}
