//! Finds the user's SSH key and signs with it through OpenSSH. This process never reads the private
//! key.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use coffer_pki::login::SSH_NAMESPACE;

use crate::context;
use crate::human::os_error;

/// The key types that managers can verify. Certificates and other curves are not supported.
const KINDS: [&str; 5] = [
    "ssh-ed25519",
    "sk-ssh-ed25519@openssh.com",
    "ecdsa-sha2-nistp256",
    "sk-ecdsa-sha2-nistp256@openssh.com",
    "ssh-rsa",
];

/// The default key file names used by `ssh-keygen`.
const FILES: [&str; 5] = ["id_ed25519", "id_ed25519_sk", "id_ecdsa", "id_ecdsa_sk", "id_rsa"];

/// The variable that controls whether OpenSSH uses an askpass program.
const ASKPASS: &str = "SSH_ASKPASS_REQUIRE";

/// An error from signing with an SSH key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SignError {
    #[error(
        "no SSH key found in the agent or in ~/.ssh; create one with 'ssh-keygen -t ed25519', or pass --key FILE"
    )]
    NoKey,
    #[error("cannot use the SSH key {}: {reason}; choose another with --key FILE", .file.display())]
    Missing { file: PathBuf, reason: String },
    #[error("cannot run ssh-keygen: {0}; install the OpenSSH client, version 8.1 or newer")]
    Program(String),
    #[error(
        "ssh-keygen could not sign with {}; add the key to your agent with ssh-add, or choose another with --key FILE",
        .0.display()
    )]
    Failed(PathBuf),
}

/// Checks that a key file exists and returns its absolute path.
pub(super) fn resolve_key_file(file: &Path) -> Result<PathBuf, SignError> {
    let path = file.metadata().and_then(|_| std::path::absolute(file));
    path.map_err(|error| SignError::Missing { file: file.to_owned(), reason: os_error(&error) })
}

/// Returns the first supported public key in the SSH agent, in the format of a `.pub` file.
pub(super) fn find_agent_key() -> Option<String> {
    let listing = Command::new("ssh-add").arg("-L").stdin(Stdio::null()).output().ok()?;
    first_supported_key(&String::from_utf8_lossy(&listing.stdout))
}

fn first_supported_key(listing: &str) -> Option<String> {
    let is_usable = |line: &&str| line.split(' ').next().is_some_and(|kind| KINDS.contains(&kind));
    listing.lines().find(is_usable).map(|line| format!("{line}\n"))
}

/// Returns the first default key file that exists in `~/.ssh`.
pub(super) fn find_default_key() -> Result<PathBuf, SignError> {
    let dir = context::home_path(".ssh").ok_or(SignError::NoKey)?;
    FILES.iter().map(|file| dir.join(file)).find(|file| file.exists()).ok_or(SignError::NoKey)
}

/// Returns an armored signature of `message`. `ssh-keygen` handles any passphrase or touch prompt.
pub(super) fn sign(key: &Path, message: &[u8]) -> Result<String, SignError> {
    let program_error = |error: io::Error| SignError::Program(os_error(&error));
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", SSH_NAMESPACE, "-f"]).arg(key);
    // Make `ssh-keygen` prompt on the terminal. Because its input is a pipe, it would otherwise use
    // a graphical askpass program, which many desktops lack.
    if io::stderr().is_terminal() && std::env::var_os(ASKPASS).is_none() {
        command.env(ASKPASS, "never");
    }
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(program_error)?;
    // Ignore write errors. If the child exited early, its exit code reports the failure.
    child.stdin.take().expect("standard input is a pipe").write_all(message).ok();
    let output = child.wait_with_output().map_err(program_error)?;
    let signature = String::from_utf8(output.stdout).ok().filter(|_| output.status.success());
    signature.ok_or_else(|| SignError::Failed(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_agent_keys_are_skipped() {
        let listing =
            "ssh-ed25519-cert-v01@openssh.com A a\necdsa-sha2-nistp521 B b\nssh-rsa C c\n";
        assert_eq!(first_supported_key(listing).as_deref(), Some("ssh-rsa C c\n"));
        assert_eq!(first_supported_key("The agent has no identities.\n"), None);
    }
}
