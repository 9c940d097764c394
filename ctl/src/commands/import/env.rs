//! `import env`: each variable of an `.env` file is a secret.

use std::collections::BTreeMap;
use std::path::Path;

use coffer_core::secret::Class;

use super::dotenv::{self, DotenvError, Variable};
use super::target::{Found, Target};
use super::value_of;
use crate::args::ImportArgs;
use crate::client::Labels;
use crate::exit::Failure;
use crate::host::Host;
use crate::human::os_error;
use crate::limits::ENV_FILE_BYTES_MAX;
use crate::plaintext;

/// What is to be known about a value that Compose would have filled in.
const VARIABLE: &str = "'$' was not filled in: check this value";

/// Why a file has no variables to import.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum EnvError {
    #[error("cannot read {file}: {reason}")]
    Unreadable { file: String, reason: String },
    #[error("{0} has more than {ENV_FILE_BYTES_MAX} bytes")]
    TooLarge(String),
    #[error("{0} is not text")]
    NotText(String),
    #[error("{file}, {reason}; nothing was imported")]
    Wrong { file: String, reason: DotenvError },
}

/// Imports all variables of a file, or none if it is not understood.
pub(super) async fn import(host: &Host, args: &ImportArgs, path: &Path) -> Result<(), Failure> {
    let file = path.display().to_string();
    let bytes = plaintext::read_file(path, ENV_FILE_BYTES_MAX + 1)
        .map_err(|error| EnvError::Unreadable { file: file.clone(), reason: os_error(&error) })?;
    if bytes.len() > ENV_FILE_BYTES_MAX {
        return Err(EnvError::TooLarge(file).into());
    }
    let text = std::str::from_utf8(&bytes).map_err(|_| EnvError::NotText(file.clone()))?;
    let variables =
        dotenv::parse(text).map_err(|reason| EnvError::Wrong { file: file.clone(), reason })?;
    // Of two with one name, the later counts.
    let last: BTreeMap<String, usize> =
        variables.iter().map(|variable| (variable.name.clone(), variable.line)).collect();
    let mut target = Target::open(host, args, &[Class::Secret]).await?;
    for variable in variables {
        let Variable { name, line, value } = variable;
        let source = format!("line {line}");
        let Some(content) = value else {
            target.skip(source, format!("{name} has no value here, but in the environment"));
            continue;
        };
        if let Some(later) = last.get(&name).filter(|later| **later != line) {
            target.skip(source, format!("{name} has another value in line {later}"));
            continue;
        }
        let note = if content.has_variable { VARIABLE } else { "" };
        let value = value_of(&source, content.text);
        let (class, labels) = (Class::Secret, Labels::new());
        target.take(Found { class, source, name, labels, value, note }).await;
    }
    target.finish(&file)
}
