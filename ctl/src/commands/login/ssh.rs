//! Finds the user's SSH key, and has OpenSSH sign with it. The private key never passes here.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use coffer_pki::login::SSH_NAMESPACE;

use crate::context;
use crate::human::os_error;

/// Kinds of keys that managers verify: no certificates, and no other curves.
const KINDS: [&str; 5] = [
    "ssh-ed25519",
    "sk-ssh-ed25519@openssh.com",
    "ecdsa-sha2-nistp256",
    "sk-ecdsa-sha2-nistp256@openssh.com",
    "ssh-rsa",
];

/// What `ssh-keygen` calls the keys that it makes.
const FILES: [&str; 5] = ["id_ed25519", "id_ed25519_sk", "id_ecdsa", "id_ecdsa_sk", "id_rsa"];

/// Says whether OpenSSH asks for a passphrase by another program.
const ASKPASS: &str = "SSH_ASKPASS_REQUIRE";

/// Why nothing was signed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum SignError {
    #[error(
        "there is no SSH key in the agent or in ~/.ssh: make one with 'ssh-keygen -t ed25519', or name one with --key FILE"
    )]
    NoKey,
    #[error("cannot use the SSH key {}: {reason}; name another one with --key FILE", .file.display())]
    Missing { file: PathBuf, reason: String },
    #[error("cannot run ssh-keygen: {0}; install OpenSSH's client, version 8.1 or newer")]
    Program(String),
    #[error(
        "ssh-keygen did not sign with {}: if the key belongs in an agent, add it with ssh-add; or name another one with --key FILE",
        .0.display()
    )]
    Failed(PathBuf),
}

/// The path of a key as it holds in every directory.
pub(super) fn existing(file: &Path) -> Result<PathBuf, SignError> {
    let found = file.metadata().and_then(|_| std::path::absolute(file));
    found.map_err(|error| SignError::Missing { file: file.to_owned(), reason: os_error(&error) })
}

/// The first public key of the agent that can be used, as a line of a file.
pub(super) fn first_in_agent() -> Option<String> {
    let listed = Command::new("ssh-add").arg("-L").stdin(Stdio::null()).output().ok()?;
    first_usable(&String::from_utf8_lossy(&listed.stdout))
}

fn first_usable(listed: &str) -> Option<String> {
    let is_usable = |line: &&str| line.split(' ').next().is_some_and(|kind| KINDS.contains(&kind));
    listed.lines().find(is_usable).map(|line| format!("{line}\n"))
}

/// The first of the keys that SSH itself would try.
pub(super) fn first_in_home() -> Result<PathBuf, SignError> {
    let folder = context::in_home(".ssh").ok_or(SignError::NoKey)?;
    FILES.iter().map(|file| folder.join(file)).find(|file| file.exists()).ok_or(SignError::NoKey)
}

/// The armored signature. `ssh-keygen` asks for a passphrase or a touch itself.
pub(super) fn sign(key: &Path, message: &[u8]) -> Result<String, SignError> {
    let failed = |error: io::Error| SignError::Program(os_error(&error));
    let mut command = Command::new("ssh-keygen");
    command.args(["-q", "-Y", "sign", "-n", SSH_NAMESPACE, "-f"]).arg(key);
    // With a pipe as its input it would ask for a passphrase in a window, by a program that many desktops lack.
    if io::stderr().is_terminal() && std::env::var_os(ASKPASS).is_none() {
        command.env(ASKPASS, "never");
    }
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(failed)?;
    // If it has ended without reading, its exit code says so.
    child.stdin.take().expect("standard input is a pipe").write_all(message).ok();
    let output = child.wait_with_output().map_err(failed)?;
    let signature = String::from_utf8(output.stdout).ok().filter(|_| output.status.success());
    signature.ok_or_else(|| SignError::Failed(key.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_the_agent_that_no_manager_takes_are_passed_over() {
        let listed = "ssh-ed25519-cert-v01@openssh.com A a\necdsa-sha2-nistp521 B b\nssh-rsa C c\n";
        assert_eq!(first_usable(listed).as_deref(), Some("ssh-rsa C c\n"));
        assert_eq!(first_usable("The agent has no identities.\n"), None);
    }
}
