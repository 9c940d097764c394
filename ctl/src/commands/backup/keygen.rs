//! `coffer backup keygen`, which generates an age key pair without a daemon.

use std::io::{self, IsTerminal as _};
use std::path::Path;

use age::secrecy::ExposeSecret as _;

use super::BackupError;
use super::target::Target;
use crate::exit::Failure;
use crate::out;

/// Generates a key pair and prints the public key. If the private key goes to standard output, the
/// public key goes to standard error.
pub(super) fn keygen(path: &Path) -> Result<(), Failure> {
    if path == Path::new("-") && io::stdout().is_terminal() {
        return Err(BackupError::KeyOnTerminal.into());
    }

    // Keep the private key out of core dumps, and away from debuggers.
    coffer_memory::harden();
    let mut target = Target::create(path)?;
    #[expect(deprecated, reason = "the `age` of LTS distributions has only X25519 keys")]
    let identity = age::x25519::Identity::generate();
    let recipient = identity.to_public();

    // Write the key on its own, since formatting it into a line would leave an unwiped copy.
    target.write(format!("# public key: {recipient}\n").as_bytes())?;
    target.write(identity.to_string().expose_secret().as_bytes())?;
    target.write(b"\n")?;

    // If standard output is being saved as the key file, nothing else may be written to it.
    let is_stdout = target.is_stdout();
    let name = target.finish()?;
    if is_stdout {
        out::error_line(recipient);
        return Ok(());
    }
    out::line(recipient)?;
    out::error_line(format_args!(
        "The private key is in {name}. Keep two copies outside the cluster; backups cannot \
         be decrypted without it."
    ));
    Ok(())
}
