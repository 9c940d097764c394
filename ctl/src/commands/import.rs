//! `coffer import`: imports secrets from Compose apps, `.env` files, directories, Docker Swarm,
//! Vault and OpenBao.
//!
//! From the moment they are read until they are sent, values stay in buffers that are wiped on
//! drop. They are never written to disk.

pub(super) mod compose;
mod dir;
mod docker;
mod engine;
mod env;
mod history;
mod json;
mod kv;
mod metadata;
mod one_time_service;
mod report;
mod server;
mod target;
mod vault;

use coffer_core::secret::Class;
use zeroize::Zeroizing;

use crate::args::ImportCommand;
use crate::exit::Failure;
use crate::host::HostSelection;
use crate::plaintext::{Plaintext, ReadError};

/// Runs a `coffer import` subcommand.
pub(crate) async fn run(selection: &HostSelection, command: ImportCommand) -> Result<(), Failure> {
    let host = &selection.host()?;
    match command {
        ImportCommand::Compose(args) => {
            Box::pin(compose::import(host, &selection.socket()?, &args)).await
        }
        ImportCommand::Env { import, wait, file } => {
            Box::pin(env::import(host, &import, wait, &file)).await
        }
        ImportCommand::Dir { import, recursive, directory } => {
            Box::pin(dir::import(host, &import, &directory, recursive)).await
        }
        ImportCommand::Docker(args) => Box::pin(docker::import(host, &args)).await,
        ImportCommand::Vault(args) => Box::pin(vault::import(host, &args)).await,
    }
}

/// Converts `text` to a secret value, reusing its buffer to avoid a copy.
fn text_to_plaintext(source: &str, mut text: Zeroizing<String>) -> Result<Plaintext, ReadError> {
    let bytes = Zeroizing::new(std::mem::take(&mut *text).into_bytes());
    Plaintext::from_bytes(Class::Secret, source, bytes)
}
