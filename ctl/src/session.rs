//! Session keys and their files. The files have the names that the Docker CLI expects, so their
//! directory can be used as `DOCKER_CERT_PATH`.

use std::path::PathBuf;
use std::time::SystemTime;
use std::{fs, io};

use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::login::IssueParams;
use coffer_pki::pem::pem_to_der;
use coffer_pki::public::KeyDigest;
use coffer_shared::private_file::{self, WriteError};

use crate::context::{self, Context, ContextError, ContextName};
use crate::limits::SESSION_FILE_BYTES_MAX;
use crate::{clock, human, plaintext, random};

pub(crate) const CA: &str = "ca.pem";
const CERTIFICATE: &str = "cert.pem";
const KEY: &str = "key.pem";

/// A session key and its certificate. Deliberately does not implement `Debug`, `Clone` or
/// comparison.
pub(crate) struct Session {
    pub(crate) key: KeyDocument,
    /// The DER-encoded certificate.
    pub(crate) certificate: Vec<u8>,
}

/// An error from generating a session key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot generate a session key")]
pub(crate) struct GenerateError;

/// The error for a session that is missing, expired or revoked.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("your login to {context} {when}: run 'coffer login --context {context}'")]
pub(crate) struct LoginRequired {
    context: String,
    when: String,
}

impl LoginRequired {
    pub(crate) fn of(context: &Context) -> Self {
        let when = if (1..=clock::now_ns()).contains(&context.session_until) {
            format!("expired at {}", human::rfc3339_seconds(context.session_until))
        } else {
            "is no longer valid".to_owned()
        };
        Self { context: context.name.as_str().to_owned(), when }
    }
}

impl Session {
    /// Generates a session key, and returns it with the digest that identifies it to the managers.
    pub(crate) fn generate() -> Result<(Self, KeyDigest), GenerateError> {
        let random = random::source();
        let key = KeyDocument::generate(&random).map_err(|_| GenerateError)?;
        let signing_key = SigningKey::parse(key.expose(), &random).map_err(|_| GenerateError)?;
        let now_secs = human::whole_secs(clock::now_ns());
        let pem =
            IssueParams { now_secs, serial: random::bytes() }.issue_session(&signing_key).ok();
        let certificate = pem.and_then(|pem| pem_to_der(&pem).ok()?.pop()).ok_or(GenerateError)?;
        Ok((Self { key, certificate }, signing_key.public_key().digest()))
    }

    /// Loads a context's session. Returns `None` if the files are missing or damaged.
    pub(crate) fn load(name: &ContextName) -> Option<Self> {
        let dir = directory(name).ok()?;
        let read = |file| plaintext::read_file(&dir.join(file), SESSION_FILE_BYTES_MAX).ok();
        let key = KeyDocument::from_pem(str::from_utf8(&read(KEY)?).ok()?).ok()?;
        let certificate = pem_to_der(str::from_utf8(&read(CERTIFICATE)?).ok()?).ok()?.pop()?;
        Some(Self { key, certificate })
    }

    /// Saves the session, replacing the previous one.
    pub(crate) fn store(&self, name: &ContextName, docker_ca: &str) -> Result<(), ContextError> {
        let dir = create_dir(name)?;
        let certificate = coffer_pki::login::certificate_pem(&self.certificate);
        private_file::replace(&dir.join(CA), docker_ca.as_bytes())?;
        private_file::replace(&dir.join(CERTIFICATE), certificate.as_bytes())?;
        Ok(private_file::replace(&dir.join(KEY), self.key.expose_pem().as_bytes())?)
    }
}

/// Returns the session directory. Prefers `XDG_RUNTIME_DIR`, which is in memory and is cleared when
/// the user logs out of this machine.
pub(crate) fn directory(name: &ContextName) -> Result<PathBuf, ContextError> {
    let base = context::env_dir("XDG_RUNTIME_DIR").or_else(|| context::home_path(".cache"));
    Ok(base.ok_or(ContextError::NoHome)?.join("coffer").join(name.as_str()))
}

/// Returns when the session was saved. The key is the last file written, and the first removed.
pub(crate) fn stored_at(name: &ContextName) -> Option<SystemTime> {
    fs::metadata(directory(name).ok()?.join(KEY)).ok()?.modified().ok()
}

/// Creates the session directory.
pub(crate) fn create_dir(name: &ContextName) -> Result<PathBuf, ContextError> {
    let dir = directory(name)?;
    private_file::create_dir(&dir)?;
    Ok(dir)
}

/// Removes the session files, if they exist.
pub(crate) fn remove(name: &ContextName) -> Result<(), ContextError> {
    let dir = directory(name)?;
    for file in [KEY, CERTIFICATE, CA].map(|file| dir.join(file)) {
        match fs::remove_file(&file) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(WriteError::new(&file, &error).into());
            }
            _ => {}
        }
    }
    // Leave the directory if it contains other files.
    fs::remove_dir(dir).ok();
    Ok(())
}

#[cfg(test)]
mod tests {
    use static_assertions::assert_not_impl_any;

    use super::*;

    assert_not_impl_any!(Session: std::fmt::Debug, std::fmt::Display, Clone, PartialEq);

    #[test]
    fn each_session_gets_a_new_key() {
        assert_ne!(Session::generate().unwrap().1, Session::generate().unwrap().1);
    }
}
