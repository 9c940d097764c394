//! `import vault`: imports every key under a path in a KV engine.

use std::env;
use std::path::{Path, PathBuf};

use coffer_core::secret::Class;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use zeroize::Zeroizing;

use super::kv::{self, Key, KvError, Mount, Secret};
use super::server::{Address, Server};
use super::target::{SourceValue, Target};
use super::value_of;
use crate::args::ImportVaultArgs;
use crate::client::Labels;
use crate::exit::Failure;
use crate::host::Host;
use crate::http::HttpError;
use crate::human::os_error;
use crate::limits::IMPORT_MAX;
use crate::{out, plaintext, tls};

/// The maximum token size. Self-contained tokens can be several kilobytes long.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// An error that aborts a Vault import.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum VaultError {
    #[error("cannot read the token from {file}: {reason}")]
    Unreadable { file: String, reason: String },
    #[error("a token is required: set VAULT_TOKEN, pass --token-file, or run 'vault login'")]
    NoToken,
    #[error("the token or namespace contains invalid characters")]
    Header,
    #[error("{address}: {reason}")]
    Server { address: String, reason: String },
}

/// An error from reading one path.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PathError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    InvalidResponse(#[from] KvError),
}

/// Imports a path recursively.
pub(super) async fn import(host: &Host, args: &ImportVaultArgs) -> Result<(), Failure> {
    let server = server(args)?;
    let path = args.mount.trim_matches('/');
    let mount = find_mount(&server, path).await.map_err(|error| {
        let (address, reason) = (args.address.clone(), error.to_string());
        VaultError::Server { address, reason }
    })?;
    let mut target = Target::open(host, &args.import, &[Class::Secret]).await?;
    // A stack of paths to visit. A trailing slash marks a directory, and the empty path is the
    // root.
    let mut open = first_paths(&args.path);
    let mut seen = 0;
    while let Some(path) = open.pop() {
        seen += 1;
        if seen > IMPORT_MAX {
            let reason =
                format!("there are more than {IMPORT_MAX} paths: import the rest separately");
            target.fail(path, reason);
            break;
        }
        if path.is_empty() || path.ends_with('/') {
            match list(&server, &mount, &path).await {
                Ok(names) => open.extend(names.iter().rev().map(|name| format!("{path}{name}"))),
                Err(error) => target.fail(path, error.to_string()),
            }
            continue;
        }
        match read(&server, &mount, &path).await {
            Ok(Some(Secret::Keys(keys))) => take(&mut target, &path, keys).await,
            Ok(Some(Secret::Gone(reason))) => target.skip(path, reason),
            // A missing secret is not an error, because the requested path may name only a
            // directory.
            Ok(None) => {}
            Err(error) => target.fail(path, error.to_string()),
        }
    }
    let typed = args.path.trim_matches('/');
    target.finish(&format!("{path}/{typed} (the path is relative to the mount)"))
}

/// Returns the paths to visit first. There can be two, because in Vault the same path can name both
/// a secret and a directory.
fn first_paths(typed: &str) -> Vec<String> {
    let path = typed.trim_matches('/');
    match path {
        "" => vec![String::new()],
        _ if typed.ends_with('/') => vec![format!("{path}/")],
        _ => vec![format!("{path}/"), path.to_owned()],
    }
}

async fn take(target: &mut Target, path: &str, keys: Vec<Key>) {
    if keys.is_empty() {
        target.skip(path.to_owned(), "it has no keys");
    }
    for Key { name: key, value, is_json } in keys {
        let (source, name) = (format!("{path} {key}"), kv::name_of(path, &key));
        let value = value_of(&source, value);
        let note = if is_json { "not a string: imported as raw JSON" } else { "" };
        let (class, labels) = (Class::Secret, Labels::new());
        target.take(SourceValue { class, source, name, labels, value, note }).await;
    }
}

async fn find_mount(server: &Server, path: &str) -> Result<Mount, PathError> {
    let answer = server.get(&Mount::info_path(path)).await?;
    if !answer.status.is_success() {
        return Err(refused(answer.status, answer.text()));
    }
    Ok(Mount::parse(path, answer.text())?)
}

/// Lists a directory. Vault reports an empty directory as not found.
async fn list(server: &Server, mount: &Mount, folder: &str) -> Result<Vec<String>, PathError> {
    let answer = server.get(&mount.list(folder)).await?;
    match answer.status {
        StatusCode::NOT_FOUND => Ok(Vec::new()),
        status if status.is_success() => {
            kv::names(answer.text()).ok_or(PathError::InvalidResponse(KvError::InvalidResponse))
        }
        status => Err(refused(status, answer.text())),
    }
}

/// Reads a secret, or returns `None` if it does not exist.
async fn read(server: &Server, mount: &Mount, path: &str) -> Result<Option<Secret>, PathError> {
    let answer = server.get(&mount.read(path)).await?;
    match answer.status {
        // A deleted secret returns 404, but the body still describes it.
        StatusCode::NOT_FOUND => Ok(mount.secret(answer.text())),
        status if status.is_success() => mount
            .secret(answer.text())
            .map(Some)
            .ok_or(PathError::InvalidResponse(KvError::InvalidResponse)),
        status => Err(refused(status, answer.text())),
    }
}

fn refused(status: StatusCode, answer: &str) -> PathError {
    PathError::Refused(
        kv::error_message(answer).unwrap_or_else(|| format!("the server returned {status}")),
    )
}

fn server(args: &ImportVaultArgs) -> Result<Server, Failure> {
    let address = Address::parse(&args.address)?;
    let tls = if address.is_encrypted { Some(tls::connector(args.ca.as_deref())?) } else { None };
    if tls.is_none() && !address.is_loopback() {
        out::error_line(
            "WARNING! With http://, the token and all values cross the network unencrypted.",
        );
    }
    let header = |text: &[u8]| HeaderValue::from_bytes(text).map_err(|_| VaultError::Header);
    let mut token = header(token(args.token_file.as_deref())?.trim_ascii())?;
    token.set_sensitive(true);
    let namespace = args.namespace.as_ref().map(|name| header(name.as_bytes())).transpose()?;
    Ok(Server { address, tls, token, namespace })
}

/// Reads the token from `file`, or else from the same places as the Vault CLI.
fn token(file: Option<&Path>) -> Result<Zeroizing<Vec<u8>>, VaultError> {
    let own = env::var("VAULT_TOKEN").map(|token| Zeroizing::new(token.into_bytes()));
    if let (None, Some(token)) = (file, own.ok().filter(|token| !token.is_empty())) {
        return Ok(token);
    }
    let home = env::var_os("HOME").map(|home| PathBuf::from(home).join(".vault-token"));
    let usual = home.filter(|path| path.exists());
    let path = file.map(Path::to_owned).or(usual).ok_or(VaultError::NoToken)?;
    let token = plaintext::read_file(&path, TOKEN_BYTES_MAX).map_err(|error| {
        VaultError::Unreadable { file: path.display().to_string(), reason: os_error(&error) }
    })?;
    if token.trim_ascii().is_empty() { Err(VaultError::NoToken) } else { Ok(token) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ambiguous_path_is_tried_as_secret_and_directory() {
        for (typed, expected) in [
            ("app", &["app/", "app"][..]),
            ("/app/db", &["app/db/", "app/db"]),
            ("app/", &["app/"]),
            ("/", &[""]),
            ("", &[""]),
        ] {
            assert_eq!(first_paths(typed), expected, "{typed}");
        }
    }
}
