//! `import vault`: imports every secret under a path in a KV engine.

use std::env;
use std::path::{Path, PathBuf};

use coffer_core::name::escape_path;
use coffer_core::secret::Class;
use hyper::StatusCode;
use hyper::header::HeaderValue;
use zeroize::Zeroizing;

use super::history::SecretImport;
use super::kv::{self, KvError, Mount, SourceSecret};
use super::metadata::{self, Settings};
use super::server::{Address, Server};
use super::target::{SourceValue, Target};
use super::text_to_plaintext;
use crate::args::ImportVaultArgs;
use crate::client::{CallError, Labels};
use crate::exit::Failure;
use crate::host::Host;
use crate::http::HttpError;
use crate::human::os_error;
use crate::limits::IMPORT_MAX;
use crate::plaintext::{Plaintext, ReadError};
use crate::{clock, out, plaintext, tls};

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

/// An error from importing one path.
#[derive(Debug, thiserror::Error)]
pub(super) enum PathError {
    #[error(transparent)]
    Http(#[from] HttpError),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    InvalidResponse(#[from] KvError),
    #[error(transparent)]
    Value(#[from] ReadError),
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("stopped at version {0} (continue with --rotate): {1}")]
    Version(u32, Box<CallError>),
}

/// The KV engine to import from.
pub(super) struct Source {
    server: Server,
    mount: Mount,
    settings: Settings,
}

/// Imports a path recursively.
pub(super) async fn import(host: &Host, args: &ImportVaultArgs) -> Result<(), Failure> {
    let server = server(args)?;
    let mount = args.mount.trim_matches('/');
    let source = Source::open(server, mount).await.map_err(|error| VaultError::Server {
        address: args.address.clone(),
        reason: error.to_string(),
    })?;

    let mut target = Target::open(host, &args.import, &[Class::Secret]).await?;
    // Every secret in Vault is a JSON object.
    target.has_objects = true;

    // A stack of paths to visit. A trailing slash marks a directory, and the empty path is the
    // root.
    let mut pending = first_paths(&args.path);
    let mut visited = 0;
    while let Some(path) = pending.pop() {
        visited += 1;
        if visited > IMPORT_MAX {
            let reason =
                format!("there are more than {IMPORT_MAX} paths: import the rest separately");
            target.fail(path, reason);
            break;
        }

        if path.is_empty() || path.ends_with('/') {
            match list(&source.server, &source.mount, &path).await {
                // Push the names in reverse, so that they are visited in order.
                Ok(names) => pending.extend(names.iter().rev().map(|name| format!("{path}{name}"))),
                Err(error) => target.fail(path, error.to_string()),
            }
        } else if let Err(error) = source.import(&mut target, &path, args.escape_names).await {
            target.fail(path, error.to_string());
        }
    }

    let requested = args.path.trim_matches('/');
    target.finish(&format!("{mount}/{requested} (the path is relative to the mount)"))
}

/// Returns the paths to visit first. There can be two, because in Vault the same path can name both
/// a secret and a directory.
fn first_paths(requested: &str) -> Vec<String> {
    let path = requested.trim_matches('/');
    match path {
        "" => vec![String::new()],
        _ if requested.ends_with('/') => vec![format!("{path}/")],
        _ => vec![format!("{path}/"), path.to_owned()],
    }
}

impl Source {
    async fn open(server: Server, path: &str) -> Result<Self, PathError> {
        let mount = find_mount(&server, path).await?;
        let mut settings = Settings::default();
        if let Some(config) = mount.v2_path("config") {
            match Settings::parse(server.get(&config).await?.text()) {
                Some(parsed) => settings = parsed,
                None => out::error_line(format_args!(
                    "cannot read {path}/config, so the mount's settings are not imported"
                )),
            }
        }
        Ok(Self { server, mount, settings })
    }

    /// Imports one secret, with its history if that is available. A missing secret is not an error,
    /// because the requested path may name only a directory. `escape` is `--escape-names`.
    async fn import(&self, target: &mut Target, path: &str, escape: bool) -> Result<(), PathError> {
        let full_path = format!("{}/{path}", self.mount.path);
        let name = if escape { escape_path(&full_path) } else { full_path };

        // A KV version 1 engine has no history.
        let Some(endpoint) = self.mount.v2_path(&format!("metadata/{path}")) else {
            return self.import_current(target, path, name, "").await;
        };

        let response = self.server.get(&endpoint).await?;
        let metadata = match response.status {
            StatusCode::OK => metadata::parse(response.text(), &self.settings, clock::now_ns())
                .ok_or(KvError::InvalidResponse)?,
            StatusCode::NOT_FOUND => return Ok(()),
            StatusCode::FORBIDDEN => {
                let note = "current value only: the token may not read its metadata";
                return self.import_current(target, path, name, note).await;
            }
            status => return Err(response_error(status, response.text())),
        };

        let target_name = format!("{}{name}", target.prefix);
        let history = SecretImport { source: self, path, name: &target_name, metadata };
        let status = Box::pin(history.import(target)).await?;
        target.report.add_secret(path.to_owned(), target_name, status);
        Ok(())
    }

    async fn import_current(
        &self,
        target: &mut Target,
        path: &str,
        name: String,
        note: &'static str,
    ) -> Result<(), PathError> {
        let source = path.to_owned();
        match read(&self.server, &self.mount, &self.mount.read_path(path)).await? {
            Some(SourceSecret::Object(text)) => {
                let class = Class::Secret;
                let labels = Labels::new();
                let value = text_to_plaintext(path, text);
                target.import_value(SourceValue { class, source, name, labels, value, note }).await;
            }
            Some(SourceSecret::Gone(reason)) => target.skip(source, reason),
            None => {}
        }
        Ok(())
    }

    /// Reads one version, or returns `None` if it is deleted, destroyed or pruned.
    pub(super) async fn read_version(
        &self,
        path: &str,
        number: u32,
    ) -> Result<Option<Plaintext>, PathError> {
        let endpoint = format!("{}?version={number}", self.mount.read_path(path));
        match read(&self.server, &self.mount, &endpoint).await? {
            Some(SourceSecret::Object(text)) => Ok(Some(text_to_plaintext(path, text)?)),
            Some(SourceSecret::Gone(_)) | None => Ok(None),
        }
    }
}

async fn find_mount(server: &Server, path: &str) -> Result<Mount, PathError> {
    let response = server.get(&Mount::info_path(path)).await?;
    if !response.status.is_success() {
        return Err(response_error(response.status, response.text()));
    }
    Ok(Mount::parse(path, response.text())?)
}

/// Lists a directory. Vault reports an empty directory as not found.
async fn list(server: &Server, mount: &Mount, folder: &str) -> Result<Vec<String>, PathError> {
    let response = server.get(&mount.list_path(folder)).await?;
    match response.status {
        StatusCode::NOT_FOUND => Ok(Vec::new()),
        status if status.is_success() => {
            Ok(kv::parse_list_response(response.text()).ok_or(KvError::InvalidResponse)?)
        }
        status => Err(response_error(status, response.text())),
    }
}

/// Reads a secret, or returns `None` if it does not exist.
async fn read(
    server: &Server,
    mount: &Mount,
    endpoint: &str,
) -> Result<Option<SourceSecret>, PathError> {
    let response = server.get(endpoint).await?;
    match response.status {
        // A deleted secret returns 404, but the body still describes it.
        StatusCode::NOT_FOUND => Ok(mount.parse_secret(response.text())),
        status if status.is_success() => {
            Ok(Some(mount.parse_secret(response.text()).ok_or(KvError::InvalidResponse)?))
        }
        status => Err(response_error(status, response.text())),
    }
}

fn response_error(status: StatusCode, response: &str) -> PathError {
    let message = kv::error_message(response);
    PathError::Refused(message.unwrap_or_else(|| format!("the server returned {status}")))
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
    let mut token = header(read_token(args.token_file.as_deref())?.trim_ascii())?;
    token.set_sensitive(true);
    let namespace = args.namespace.as_ref().map(|name| header(name.as_bytes())).transpose()?;
    Ok(Server { address, tls, token, namespace })
}

/// Reads the token from `file`, or else from the same places as the Vault CLI.
fn read_token(file: Option<&Path>) -> Result<Zeroizing<Vec<u8>>, VaultError> {
    let from_env = env::var("VAULT_TOKEN").map(|token| Zeroizing::new(token.into_bytes()));
    if let (None, Some(token)) = (file, from_env.ok().filter(|token| !token.is_empty())) {
        return Ok(token);
    }
    let home = env::var_os("HOME").map(|home| PathBuf::from(home).join(".vault-token"));
    let default_path = home.filter(|path| path.exists());
    let path = file.map(Path::to_owned).or(default_path).ok_or(VaultError::NoToken)?;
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
        for (requested, expected) in [
            ("app", &["app/", "app"][..]),
            ("/app/db", &["app/db/", "app/db"]),
            ("app/", &["app/"]),
            ("/", &[""]),
            ("", &[""]),
        ] {
            assert_eq!(first_paths(requested), expected, "{requested}");
        }
    }
}
