//! `cofferd keygen`: a key pair for backups, where no other program makes one. The private key goes to standard output, to be sent to a
//! file; the public key to standard error. Neither is kept.

use std::io::{self, Write};
use std::process::ExitCode;

use super::lock;

/// The first argument of the command line.
pub const NAME: &str = "keygen";

/// Makes one pair.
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
