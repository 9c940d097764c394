//! `coffer import`: secrets from `.env` files, directories, a Docker Swarm, Vault and OpenBao.
//!
//! Values are in buffers that are wiped, from where they are read to the request that carries them. None is written anywhere.

mod dir;
mod docker;
mod dotenv;
mod engine;
mod env;
mod json;
mod kv;
mod one_time_service;
mod report;
mod server;
mod target;
mod vault;

use coffer_core::secret::Class;
use zeroize::Zeroizing;

use crate::args::ImportCommand;
use crate::exit::Failure;
use crate::host::Host;
use crate::plaintext::{Plaintext, ReadError};

/// Imports from one of the places.
pub(crate) async fn run(host: &Host, command: ImportCommand) -> Result<(), Failure> {
    match command {
        ImportCommand::Env { import, file } => Box::pin(env::import(host, &import, &file)).await,
        ImportCommand::Dir { import, directory } => {
            Box::pin(dir::import(host, &import, &directory)).await
        }
        ImportCommand::Docker(args) => Box::pin(docker::import(host, &args)).await,
        ImportCommand::Vault(args) => Box::pin(vault::import(host, &args)).await,
    }
}

/// A secret's value that is a part of a text. Its buffer goes on, and is not copied.
fn value_of(place: &str, mut text: Zeroizing<String>) -> Result<Plaintext, ReadError> {
    let bytes = Zeroizing::new(std::mem::take(&mut *text).into_bytes());
    Plaintext::of_bytes(Class::Secret, place, bytes)
}
