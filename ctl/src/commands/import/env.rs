//! `import env`: imports each variable in a `.env` file as a secret.

use std::collections::BTreeMap;
use std::path::Path;

use coffer_core::secret::Class;

use super::dotenv::{self, DotenvError, Variable};
use super::target::{SourceValue, Target};
use super::text_to_plaintext;
use crate::args::ImportArgs;
use crate::client::Labels;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::limits::ENV_FILE_BYTES_MAX;
use crate::plaintext;

/// The note for a value that Compose would have expanded.
const VARIABLE: &str = "'$' was not expanded: check this value";

/// An error from reading a `.env` file.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum EnvError {
    #[error("cannot read {file}: {reason}")]
    Unreadable { file: String, reason: String },
    #[error("{0} is larger than {ENV_FILE_BYTES_MAX} bytes")]
    TooLarge(String),
    #[error("{0} is not text")]
    NotText(String),
    #[error("{file}, {reason}; nothing was imported")]
    Syntax { file: String, reason: DotenvError },
}

/// Imports a file's variables. Imports nothing if the file has a syntax error.
pub(super) async fn import(host: &Host, args: &ImportArgs, path: &Path) -> Result<(), Failure> {
    let file = path.display().to_string();
    let bytes = plaintext::read_file(path, ENV_FILE_BYTES_MAX + 1)
        .map_err(|error| EnvError::Unreadable { file: file.clone(), reason: os_error(&error) })?;
    if bytes.len() > ENV_FILE_BYTES_MAX {
        return Err(EnvError::TooLarge(file).into());
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| EnvError::NotText(file.clone()))?;
    let variables =
        dotenv::parse(text).map_err(|reason| EnvError::Syntax { file: file.clone(), reason })?;
    // If a name appears twice, the last value wins.
    let last_lines: BTreeMap<String, usize> =
        variables.iter().map(|variable| (variable.name.clone(), variable.line)).collect();
    let mut target = Target::open(host, args, &[Class::Secret]).await?;
    for variable in variables {
        let Variable { name, line, value } = variable;
        let source = format!("line {line}");
        let Some(content) = value else {
            target.skip(source, format!("{name} takes its value from the environment"));
            continue;
        };
        if let Some(last_line) = last_lines.get(&name).filter(|last_line| **last_line != line) {
            target.skip(source, format!("{name} is redefined on line {last_line}"));
            continue;
        }
        let note = if content.has_variable { VARIABLE } else { "" };
        let value = text_to_plaintext(&source, content.text);
        let class = Class::Secret;
        let labels = Labels::new();
        target.import_value(SourceValue { class, source, name, labels, value, note }).await;
    }
    target.finish(&file)
}
