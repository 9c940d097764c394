//! `cofferd keygen`, which generates a backup key pair without needing another tool. The private
//! key goes to standard output, for redirecting to a file, and the public key goes to standard
//! error. Neither is stored.

use std::io::{self, Write};
use std::process::ExitCode;

use super::lock;

/// The subcommand's name.
pub const NAME: &str = "keygen";

/// Generates one key pair.
pub fn main() -> ExitCode {
    coffer_memory::harden();
    let (identity, recipient) = lock::new_identity();
    let mut out = io::stdout().lock();
    match out.write_all(&identity).and_then(|()| out.flush()) {
        Ok(()) => {
            writeln!(io::stderr(), "{recipient}").ok();
            ExitCode::SUCCESS
        }
        Err(error) => {
            writeln!(io::stderr(), "cannot write the private key: {error}").ok();
            ExitCode::FAILURE
        }
    }
}
