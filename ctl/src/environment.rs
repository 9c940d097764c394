//! Task environment variables, from flags and env files.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use coffer_core::number::saturate;
use coffer_shared::variables::variable_name;

use crate::human::os_error;
use crate::limits::ENV_FILE_BYTES_MAX;

/// A variable's name and value. A value of `None` is taken from this process's environment.
pub(crate) type Variable = (String, Option<String>);

/// An error from reading an env file. Messages omit the contents, which may be sensitive.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EnvFileError {
    #[error("open {file}: {reason}")]
    Unreadable { file: String, reason: String },
    #[error("{0} is larger than {ENV_FILE_BYTES_MAX} bytes")]
    TooLarge(String),
    #[error("{file}, line {line}: expected NAME=VALUE or NAME, with no whitespace in the name")]
    Name { file: String, line: usize },
}

/// Reads an env file as Docker does. `#` starts a comment only at the start of a line, and a value
/// is everything after the `=`, including quotes and spaces.
pub(crate) fn read(path: &Path) -> Result<Vec<Variable>, EnvFileError> {
    let file = path.display().to_string();
    let text = read_text(path).map_err(|error| EnvFileError::Unreadable {
        file: file.clone(),
        reason: os_error(&error),
    })?;
    if text.len() > ENV_FILE_BYTES_MAX {
        return Err(EnvFileError::TooLarge(file));
    }

    // Editors on Windows may start a file with a byte order mark.
    let lines = text.strip_prefix('\u{feff}').unwrap_or(&text).lines();
    let mut variables = Vec::new();
    for (number, line) in (1..).zip(lines.map(str::trim_start)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }

        let (name, value) = parse_variable(line);
        if name.is_empty() || name.contains(char::is_whitespace) {
            return Err(EnvFileError::Name { file, line: number });
        }
        variables.push((name, value));
    }
    Ok(variables)
}

/// Reads at most one byte past the limit, which is enough to detect an oversized file.
fn read_text(path: &Path) -> io::Result<String> {
    let limit = saturate::<u64>(ENV_FILE_BYTES_MAX).saturating_add(1);
    let mut text = String::new();
    File::open(path)?.take(limit).read_to_string(&mut text)?;
    Ok(text)
}

/// Parses `NAME=VALUE` or a bare `NAME`.
pub(crate) fn parse_variable(text: &str) -> Variable {
    match text.split_once('=') {
        Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), None),
    }
}

/// Resolves variables to `NAME=VALUE` entries. The last definition wins. A name without a value is
/// looked up with `lookup`, and is dropped if it is not set there.
pub(crate) fn resolve(
    variables: impl IntoIterator<Item = Variable>,
    lookup: impl Fn(&str) -> Option<String>,
) -> Vec<String> {
    let mut env: Vec<String> = Vec::new();
    for (name, value) in variables {
        env.retain(|existing| variable_name(existing) != name);
        let value = value.or_else(|| lookup(&name));
        env.extend(value.map(|value| format!("{name}={value}")));
    }
    env
}

/// Looks up a variable in this process's environment.
pub(crate) fn lookup_env(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_names_inherit_and_last_definition_wins() {
        let lookup = |name: &str| (name == "HOME").then(|| "/h".to_owned());
        for (words, expected) in [
            (&["A=b"][..], &["A=b"][..]),
            (&["A="], &["A="]),
            (&["HOME"], &["HOME=/h"]),
            (&["NONE"], &[]),
            (&["A=1", "B=2", "A=3"], &["B=2", "A=3"]),
            (&["A=1", "A"], &[]),
            (&["A=x=y"], &["A=x=y"]),
        ] {
            let variables = words.iter().map(|word| parse_variable(word));
            assert_eq!(resolve(variables, lookup), expected, "{words:?}");
        }
    }
}
