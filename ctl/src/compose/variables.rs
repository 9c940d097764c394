//! Variable interpolation in Compose files: `$NAME`, `${NAME}`, and forms such as
//! `${NAME:-default}`.

use std::collections::BTreeSet;

use serde_json::Value;

use super::yaml_node::ComposeError;

/// The maximum nesting depth of `${A:-${B:-...}}`.
const DEPTH_MAX: usize = 8;

/// The sections in which variables are expanded, as in Docker.
const PARTS: &[&str] = &["services", "secrets", "configs", "networks", "volumes"];

/// Expands variables from the user's environment, and records any that were referenced but not set.
pub(super) struct Variables<'a> {
    lookup: &'a dyn Fn(&str) -> Option<String>,
    /// Whether the expanded document will be printed rather than deployed.
    is_shown: bool,
    missing: BTreeSet<String>,
}

/// An error from expanding a string.
#[derive(Debug, PartialEq, Eq)]
enum ExpandError {
    Syntax,
    Missing { name: String, reason: String },
}

impl<'a> Variables<'a> {
    pub(super) fn new(lookup: &'a dyn Fn(&str) -> Option<String>, is_shown: bool) -> Self {
        Self { lookup, is_shown, missing: BTreeSet::new() }
    }

    /// Expands the variables in every string of a document.
    pub(super) fn expand_document(&mut self, document: &mut Value) -> Result<(), ComposeError> {
        let Some(parts) = document.as_object_mut() else { return Ok(()) };
        for (name, part) in parts.iter_mut().filter(|(name, _)| PARTS.contains(&name.as_str())) {
            self.expand_value(name, part)?;
        }
        Ok(())
    }

    /// Expands every string in `value`, in place. `path` is its position in the document.
    fn expand_value(&mut self, path: &str, value: &mut Value) -> Result<(), ComposeError> {
        match value {
            Value::String(text) => {
                let expanded = self.expand_text(text, 0).map_err(|error| match error {
                    ExpandError::Syntax => ComposeError::Variable { path: path.to_owned() },
                    ExpandError::Missing { name, reason } => {
                        ComposeError::VariableMissing { name, reason }
                    }
                })?;
                // Escape `$` so that the printed document can be parsed again.
                *text = if self.is_shown { expanded.replace('$', "$$") } else { expanded };
            }
            Value::Array(list) => {
                for (index, value) in list.iter_mut().enumerate() {
                    self.expand_value(&format!("{path}.[{index}]"), value)?;
                }
            }
            Value::Object(members) => {
                // A printed document must not reveal a secret's value, so leave the variables in
                // a secret's `content` unexpanded.
                let hides_content = self.is_shown && path.starts_with("secrets.");
                let is_hidden = |name: &str| hides_content && name == "content";
                for (name, value) in members.iter_mut().filter(|(name, _)| !is_hidden(name)) {
                    self.expand_value(&format!("{path}.{name}"), value)?;
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
        Ok(())
    }

    /// Expands `$$`, `$NAME` and `${...}`. `depth` is the number of enclosing references.
    fn expand_text(&mut self, text: &str, depth: usize) -> Result<String, ExpandError> {
        let mut filled = String::with_capacity(text.len());
        let mut rest = text;

        while let Some((before, after)) = rest.split_once('$') {
            filled.push_str(before);
            rest = if let Some(tail) = after.strip_prefix('$') {
                filled.push('$');
                tail
            } else if after.starts_with('{') {
                let (body, tail) = split_braced(after).ok_or(ExpandError::Syntax)?;
                filled.push_str(&self.expand_reference(body, depth)?);
                tail
            } else {
                let (name, tail) = split_name(after).ok_or(ExpandError::Syntax)?;
                filled.push_str(&self.value(name));
                tail
            };
        }

        filled.push_str(rest);
        Ok(filled)
    }

    /// Expands the contents of `${...}`, which are a name and an optional modifier. `depth` is
    /// the number of enclosing references. Nesting beyond `DEPTH_MAX` counts as a syntax error.
    fn expand_reference(&mut self, body: &str, depth: usize) -> Result<String, ExpandError> {
        if depth == DEPTH_MAX {
            return Err(ExpandError::Syntax);
        }
        let (name, mut modifier) = split_name(body).ok_or(ExpandError::Syntax)?;
        if modifier.is_empty() {
            return Ok(self.value(name));
        }

        // With a colon, an empty variable counts as unset.
        let mut value = (self.lookup)(name);
        if let Some(rest) = modifier.strip_prefix(':') {
            value = value.filter(|value| !value.is_empty());
            modifier = rest;
        }

        // `-` supplies a default, `+` replaces a value that is set, and `?` requires a value.
        let (operator, word) = modifier.split_at_checked(1).ok_or(ExpandError::Syntax)?;
        match (operator, value) {
            ("-" | "?", Some(value)) => Ok(value),
            ("-", None) | ("+", Some(_)) => self.expand_text(word, depth + 1),
            ("+", None) => Ok(String::new()),
            ("?", None) => Err(ExpandError::Missing { name: name.into(), reason: word.into() }),
            _ => Err(ExpandError::Syntax),
        }
    }

    fn value(&mut self, name: &str) -> String {
        let value = (self.lookup)(name);
        if value.is_none() {
            self.missing.insert(name.to_owned());
        }
        value.unwrap_or_default()
    }

    /// Returns a warning for each unset variable.
    pub(super) fn warnings(self) -> Vec<String> {
        let warning = |name| format!("the variable {name} is not set; using an empty string");
        self.missing.into_iter().map(warning).collect()
    }
}

/// Splits `{A:-{x}}rest` into the text inside the outer braces and the rest.
fn split_braced(text: &str) -> Option<(&str, &str)> {
    let mut depth = 0_usize;
    for (offset, c) in text.char_indices() {
        match c {
            '{' => depth += 1,
            '}' if depth == 1 => return Some((text.get(1..offset)?, text.get(offset + 1..)?)),
            '}' => depth -= 1,
            _ => {}
        }
    }
    None
}

/// Splits off a leading variable name.
fn split_name(text: &str) -> Option<(&str, &str)> {
    let is_name = |c: char| c == '_' || c.is_ascii_alphanumeric();
    let end = text.find(|c| !is_name(c)).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let is_valid = name.starts_with(|c: char| !c.is_ascii_digit());
    is_valid.then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expands_variables_and_modifiers() {
        let lookup = |name: &str| match name {
            "A" => Some("a".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        let missing = |name: &str, reason: &str| {
            Err(ExpandError::Missing { name: name.to_owned(), reason: reason.to_owned() })
        };
        for (text, expected) in [
            ("plain", Ok("plain")),
            ("$A-${A}.$$A", Ok("a-a.$A")),
            ("$N|${N}|$EMPTY", Ok("||")),
            ("${N:-d} ${N-d} ${EMPTY:-d} ${EMPTY-d} ${A:-d}", Ok("d d d  a")),
            ("${N:-${A}x}${N:-{b}}", Ok("ax{b}")),
            ("${A:+s}${N:+s}${EMPTY:+s}${EMPTY+s}", Ok("ss")),
            ("${A:?no}", Ok("a")),
            ("${N?no way}", missing("N", "no way")),
            ("${EMPTY:?}", missing("EMPTY", "")),
            ("$", Err(ExpandError::Syntax)),
            ("$1", Err(ExpandError::Syntax)),
            ("${", Err(ExpandError::Syntax)),
            ("${}", Err(ExpandError::Syntax)),
            ("${A:}", Err(ExpandError::Syntax)),
            ("${A!x}", Err(ExpandError::Syntax)),
            ("${A b}", Err(ExpandError::Syntax)),
        ] {
            let filled = Variables::new(&lookup, false).expand_text(text, 0);
            assert_eq!(filled, expected.map(str::to_owned), "{text}");
        }
        let deep = format!("{}x{}", "${N:-".repeat(9), "}".repeat(9));
        assert_eq!(Variables::new(&lookup, false).expand_text(&deep, 0), Err(ExpandError::Syntax));
    }
}
