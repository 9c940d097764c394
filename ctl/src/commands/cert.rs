//! `coffer cert`: certificates for workloads.

mod acme;
mod authority;
mod files;
mod issue;
mod profile;
mod records;
mod tasks;

use std::path::{Path, PathBuf};

use coffer_core::number::saturate;

use crate::args::cert::CertCommand;
use crate::client::{Client, Labels};
use crate::commands::ca::print_pem;
use crate::exit::Failure;
use crate::host::Host;
use crate::listing::Row;
use crate::{clock, human, plaintext};
pub(super) use tasks::add_certificate_errors;

/// An error from reading a request or a chain.
#[derive(Debug, thiserror::Error)]
enum InputError {
    #[error("cannot read {}: {reason}", .path.display())]
    Read { path: PathBuf, reason: String },
    #[error("{} is larger than the limit of {bytes_max} bytes", .path.display())]
    TooLarge { path: PathBuf, bytes_max: usize },
    #[error("{} contains a private key, so it was not sent; use a file without the key", .0.display())]
    PrivateKey(PathBuf),
}

/// Runs a `coffer cert` subcommand.
pub(crate) async fn run(host: &Host, command: CertCommand) -> Result<(), Failure> {
    match command {
        CertCommand::Issue(args) => issue::issue(host, args).await,
        CertCommand::Sign { file, request, format } => {
            issue::sign(host, &file, request, format).await
        }
        CertCommand::Ls { all, list, filter } => records::list(host, all, &list, &filter).await,
        CertCommand::Inspect { format, serials } => {
            records::inspect(host, format.as_deref(), &serials).await
        }
        CertCommand::Revoke { reason, requester: Some(requester), yes, .. } => {
            records::revoke_requester(host, reason, &requester, yes).await
        }
        CertCommand::Revoke { reason, unlisted, requester: None, yes, serials } => {
            records::revoke(host, &reason, unlisted, yes, &serials).await
        }
        CertCommand::Roots { crl, format } => {
            let response = Client::connect(host).await?.cert_roots(crl).await?;
            let (field, pem) = if crl { ("CRL", response.crls) } else { ("Roots", response.roots) };
            print_pem(field, &pem, format)
        }
        CertCommand::Renew { detach, service } => tasks::renew(host, detach, &service).await,
        CertCommand::Ps { list, service } => tasks::list(host, &list, &service).await,
        CertCommand::Profile(command) => profile::run(host, command).await,
        CertCommand::Acme(command) => acme::run(host, command).await,
        CertCommand::Ca(args) => authority::run(host, args).await,
    }
}

/// Reads a file that will be sent to the daemon as public data.
fn read_public(file: &Path, bytes_max: usize) -> Result<Vec<u8>, InputError> {
    const KEY_MARKER: &[u8] = b"PRIVATE KEY-----";
    let path = file.to_owned();
    match plaintext::read_file(file, bytes_max + 1) {
        Err(error) => Err(InputError::Read { path, reason: human::os_error(&error) }),
        Ok(bytes) if bytes.len() > bytes_max => Err(InputError::TooLarge { path, bytes_max }),
        Ok(bytes) if bytes.windows(KEY_MARKER.len()).any(|window| window == KEY_MARKER) => {
            Err(InputError::PrivateKey(path))
        }
        Ok(bytes) => Ok(bytes.to_vec()),
    }
}

pub(super) fn plain_row(cells: Vec<String>) -> Row {
    Row { cells, labels: Labels::new(), mark: "" }
}

fn timestamp(secs: u64) -> String {
    human::rfc3339_seconds(nanos(secs))
}

/// Formats an expiry as `in 7 days` or `2 hours ago`.
fn format_relative_time(secs: u64) -> String {
    let now = clock::now_ns();
    let expires_at = nanos(secs);
    if expires_at < now {
        return human::age(now, expires_at).to_lowercase();
    }
    // Years are truncated, so a new ten-year root would otherwise expire "in 9 years".
    let remaining = (expires_at - now).saturating_add((expires_at - now) / 1_000);
    format!("in {}", human::duration(remaining).to_lowercase())
}

fn nanos(secs: u64) -> i64 {
    saturate::<i64>(secs).saturating_mul(human::NS_PER_SEC)
}
