//! Saved configuration for remote clusters. It contains no secrets; the `session` module stores
//! login keys.

use std::path::{Path, PathBuf};
use std::{fs, io};

use coffer_core::name::SecretName;
use coffer_pki::login::is_addr;
use coffer_shared::private_file::{self, WriteError};
use serde::{Deserialize, Serialize};

use crate::human::os_error;

/// The built-in context for this machine's daemon.
pub(crate) const LOCAL: &str = "local";

/// The file that holds the current context's name.
const CURRENT: &str = "current";

/// The name of a context other than `local`. It is safe to use as a file name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ContextName(String);

/// A remote cluster and the user's login settings for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct Context {
    /// The context's name, which comes from its file name rather than the file's contents.
    #[serde(skip, default = "ContextName::unnamed")]
    pub(crate) name: ContextName,
    /// The managers' `HOST:PORT` addresses, tried in order.
    #[serde(rename = "Addresses")]
    pub(crate) addrs: Vec<String>,
    /// The API root certificate, in PEM format. Only managers with a certificate from this root are
    /// trusted.
    pub(crate) root: String,
    pub(crate) identity: String,
    /// The path to a private SSH key, or to the public key of a key pair in the SSH agent.
    #[serde(rename = "SSHKey")]
    pub(crate) ssh_key: PathBuf,
    /// The OIDC provider, if the user logs in with OIDC instead of an SSH key. A machine login has
    /// neither a provider nor an SSH key.
    #[serde(rename = "OIDC")]
    pub(crate) provider: Option<String>,
    /// The expiry of the latest session, in Unix nanoseconds.
    pub(crate) session_until: i64,
}

/// An error from loading or saving a context.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ContextError {
    #[error("invalid context name: use up to 64 letters, digits, '-', '_' and '.', as in 'prod'")]
    Name,
    #[error("the context 'local' is built in and refers to this machine's daemon")]
    BuiltIn,
    #[error(
        "there is no context '{0}': run 'coffer context ls' to list them, or 'coffer context use local' to use this machine"
    )]
    Unknown(String),
    #[error("cannot read {}: {reason}", .file.display())]
    Read { file: PathBuf, reason: String },
    #[error("the context '{0}' is damaged: run 'coffer context rm {0}', then 'coffer login LINE'")]
    Damaged(String),
    #[error("cannot find a directory to store contexts in: set HOME or XDG_CONFIG_HOME")]
    NoHome,
    #[error(transparent)]
    Write(#[from] WriteError),
}

impl ContextName {
    fn unnamed() -> Self {
        Self(String::new())
    }

    pub(crate) fn parse(text: &str) -> Result<Self, ContextError> {
        if text == LOCAL {
            return Err(ContextError::BuiltIn);
        }
        SecretName::parse_plain(text).map(|_| Self(text.to_owned())).map_err(|_| ContextError::Name)
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the path where the public key of an SSH agent key is saved. `ssh-keygen` needs that
    /// key in a file to sign with the agent.
    pub(crate) fn agent_key_file(&self) -> Result<PathBuf, ContextError> {
        self.file("pub")
    }

    fn file(&self, extension: &str) -> Result<PathBuf, ContextError> {
        Ok(contexts_dir()?.join(format!("{}.{extension}", self.0)))
    }
}

impl Context {
    /// Loads an existing context.
    pub(crate) fn load(name: &ContextName) -> Result<Self, ContextError> {
        let file = name.file("json")?;
        let text = fs::read(&file).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => ContextError::Unknown(name.0.clone()),
            _ => ContextError::Read { file, reason: os_error(&error) },
        })?;
        Self::parse(name, &text).ok_or_else(|| ContextError::Damaged(name.0.clone()))
    }

    fn parse(name: &ContextName, text: &[u8]) -> Option<Self> {
        let context = Self { name: name.clone(), ..serde_json::from_slice(text).ok()? };
        (!context.addrs.is_empty() && context.addrs.iter().all(|addr| is_addr(addr)))
            .then_some(context)
    }

    /// Saves the context, replacing any with the same name.
    pub(crate) fn store(&self) -> Result<(), ContextError> {
        write(&self.name.file("json")?, &self.to_text())
    }

    fn to_text(&self) -> String {
        // Serialization can fail only on a non-UTF-8 path, so convert the path first.
        let ssh_key = self.ssh_key.to_string_lossy().into_owned().into();
        serde_json::to_string_pretty(&Self { ssh_key, ..self.clone() }).unwrap_or_default() + "\n"
    }
}

/// Returns the sorted names of all contexts except `local`.
pub(crate) fn names() -> Vec<ContextName> {
    let entries = contexts_dir().ok().and_then(|dir| fs::read_dir(dir).ok());
    let files = entries.into_iter().flatten().flatten().map(|entry| entry.file_name());
    let names =
        files.filter_map(|file| ContextName::parse(file.to_str()?.strip_suffix(".json")?).ok());
    let mut names: Vec<_> = names.collect();
    names.sort();
    names
}

/// Returns the current context's name, or `local` if there is no readable configuration.
pub(crate) fn current() -> String {
    let text = contexts_dir().ok().and_then(|dir| fs::read_to_string(dir.join(CURRENT)).ok());
    let name = text.as_deref().map(str::trim).filter(|name| !name.is_empty());
    name.unwrap_or(LOCAL).to_owned()
}

/// Sets the current context. `None` selects `local`.
pub(crate) fn set_current(name: Option<&ContextName>) -> Result<(), ContextError> {
    write(&contexts_dir()?.join(CURRENT), &format!("{}\n", name.map_or(LOCAL, ContextName::as_str)))
}

/// Removes a context, even a damaged one. If it was current, switches to `local`.
pub(crate) fn remove(name: &ContextName) -> Result<(), ContextError> {
    let file = name.file("json")?;
    fs::remove_file(&file).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => ContextError::Unknown(name.0.clone()),
        _ => WriteError::new(&file, &error).into(),
    })?;
    fs::remove_file(name.agent_key_file()?).ok();
    if current() == name.0 { set_current(None) } else { Ok(()) }
}

/// Writes a configuration file atomically, so that concurrent commands never see a partial file.
pub(crate) fn write(file: &Path, text: &str) -> Result<(), ContextError> {
    let temp_file = create_contexts_dir()?.join(format!(".part-{}", std::process::id()));
    private_file::replace(&temp_file, text.as_bytes())?;
    Ok(fs::rename(temp_file, file).map_err(|error| WriteError::new(file, &error))?)
}

/// Creates the contexts directory.
pub(crate) fn create_contexts_dir() -> Result<PathBuf, ContextError> {
    let dir = contexts_dir()?;
    private_file::create_dir(&dir)?;
    Ok(dir)
}

fn contexts_dir() -> Result<PathBuf, ContextError> {
    let base = env_dir("XDG_CONFIG_HOME").or_else(|| home_path(".config"));
    Ok(base.ok_or(ContextError::NoHome)?.join("coffer/contexts"))
}

/// Returns the directory named by an environment variable. Relative paths are ignored, as the XDG
/// specification requires.
pub(crate) fn env_dir(variable: &str) -> Option<PathBuf> {
    std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute())
}

/// Returns a path inside the user's home directory.
pub(crate) fn home_path(path: &str) -> Option<PathBuf> {
    env_dir("HOME").map(|home| home.join(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_traverse_directories() {
        for text in ["", "..", "../x", "a/b", ".part-1", "a b"] {
            assert_eq!(ContextName::parse(text), Err(ContextError::Name), "{text:?}");
        }
        assert_eq!(ContextName::parse("local"), Err(ContextError::BuiltIn));
        assert_eq!(ContextName::parse("10.0.0.1").unwrap().as_str(), "10.0.0.1");
    }

    #[test]
    fn context_round_trips_only_with_valid_addresses() {
        let name = ContextName::parse("prod").unwrap();
        for (addrs, is_valid) in
            [(&["a:1", "[::1]:2376"][..], true), (&["a:1", "$(reboot):1"], false), (&[], false)]
        {
            let context = Context {
                name: name.clone(),
                addrs: addrs.iter().map(|addr| (*addr).to_owned()).collect(),
                root: "root\n".to_owned(),
                identity: "alice".to_owned(),
                ssh_key: "/keys/id".into(),
                provider: Some("corp".to_owned()),
                session_until: i64::MAX,
            };
            let parsed = Context::parse(&name, context.to_text().as_bytes());
            assert_eq!(parsed, is_valid.then_some(context), "{addrs:?}");
        }
    }
}
