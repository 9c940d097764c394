//! `import vault`: each key of each secret below a path of a KV engine.

use std::env;
use std::path::{Path, PathBuf};

use coffer_core::secret::Class;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use zeroize::Zeroizing;

use super::kv::{self, Key, KvError, Mount, Secret};
use super::server::{Address, Server};
use super::target::{Found, Target};
use super::value_of;
use crate::args::ImportVaultArgs;
use crate::client::Labels;
use crate::exit::Failure;
use crate::host::Host;
use crate::http::HttpError;
use crate::human::os_error;
use crate::limits::IMPORT_MAX;
use crate::{out, plaintext, tls};

/// Bytes of a token: those that carry all their rights in themselves have some kilobytes.
const TOKEN_BYTES_MAX: usize = 64 << 10;

/// Why nothing is imported.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum VaultError {
    #[error("cannot read the token from {file}: {reason}")]
    Unreadable { file: String, reason: String },
    #[error("a token is needed: set VAULT_TOKEN, give --token-file, or log in with 'vault login'")]
    NoToken,
    #[error("the token or the namespace has characters that none has")]
    Header,
    #[error("{address}: {reason}")]
    Server { address: String, reason: String },
}

/// Why one path gives nothing.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum PathError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Answer(#[from] KvError),
}

/// Imports what is at a path, and all below it.
pub(super) async fn import(host: &Host, args: &ImportVaultArgs) -> Result<(), Failure> {
    let server = server(args)?;
    let path = args.mount.trim_matches('/');
    let mount = find_mount(&server, path).await.map_err(|error| {
        let (address, reason) = (args.address.clone(), error.to_string());
        VaultError::Server { address, reason }
    })?;
    let mut target = Target::open(host, &args.import, &[Class::Secret]).await?;
    // The last is next. What ends with a slash is a folder; the whole engine is one without a name.
    let mut open = first_paths(&args.path);
    let mut seen = 0;
    while let Some(path) = open.pop() {
        seen += 1;
        if seen > IMPORT_MAX {
            let reason =
                format!("there are more than {IMPORT_MAX} paths: import the others by themselves");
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
            // The path that was typed may be that of a folder alone.
            Ok(None) => {}
            Err(error) => target.fail(path, error.to_string()),
        }
    }
    let typed = args.path.trim_matches('/');
    target.finish(&format!("{path}/{typed}: the path begins behind the mount"))
}

/// The secret of that name, and the folder.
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
        let note = if is_json { "no text, but JSON, as it stands there" } else { "" };
        let (class, labels) = (Class::Secret, Labels::new());
        target.take(Found { class, source, name, labels, value, note }).await;
    }
}

async fn find_mount(server: &Server, path: &str) -> Result<Mount, PathError> {
    let answer = server.get(&Mount::question(path)).await?;
    if !answer.status.is_success() {
        return Err(refused(answer.status, answer.text()));
    }
    Ok(Mount::parse(path, answer.text())?)
}

/// An empty folder is none.
async fn list(server: &Server, mount: &Mount, folder: &str) -> Result<Vec<String>, PathError> {
    let answer = server.get(&mount.list(folder)).await?;
    match answer.status {
        StatusCode::NOT_FOUND => Ok(Vec::new()),
        status if status.is_success() => {
            kv::names(answer.text()).ok_or(PathError::Answer(KvError::Answer))
        }
        status => Err(refused(status, answer.text())),
    }
}

/// Nothing if there is no such secret.
async fn read(server: &Server, mount: &Mount, path: &str) -> Result<Option<Secret>, PathError> {
    let answer = server.get(&mount.read(path)).await?;
    match answer.status {
        // What was deleted is not found, but told of.
        StatusCode::NOT_FOUND => Ok(mount.secret(answer.text())),
        status if status.is_success() => {
            mount.secret(answer.text()).map(Some).ok_or(PathError::Answer(KvError::Answer))
        }
        status => Err(refused(status, answer.text())),
    }
}

fn refused(status: StatusCode, answer: &str) -> PathError {
    PathError::Refused(kv::refusal(answer).unwrap_or_else(|| format!("the answer is {status}")))
}

fn server(args: &ImportVaultArgs) -> Result<Server, Failure> {
    let address = Address::parse(&args.address)?;
    let tls = if address.is_encrypted { Some(tls::connector(args.ca.as_deref())?) } else { None };
    if tls.is_none() && !address.is_here() {
        out::error_line(
            "WARNING! By http:// the token and all values cross the network unencrypted.",
        );
    }
    let header = |text: &[u8]| HeaderValue::from_bytes(text).map_err(|_| VaultError::Header);
    let mut token = header(token(args.token_file.as_deref())?.trim_ascii())?;
    token.set_sensitive(true);
    let namespace = args.namespace.as_ref().map(|name| header(name.as_bytes())).transpose()?;
    Ok(Server { address, tls, token, namespace })
}

/// From where Vault's own command line has it, unless a file is named.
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
    fn a_path_is_a_secret_and_a_folder_unless_it_says_which() {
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
