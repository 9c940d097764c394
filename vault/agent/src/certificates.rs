//! Certificates for tasks: their files, and how they are fetched, renewed and reported.

mod client;
mod notifier;
mod renewer;
mod schedule;
pub mod wire;

use std::sync::Arc;

use coffer_core::id::ServiceId;
use coffer_core::number::saturate;
use coffer_core::service::CertificateGrant;
use coffer_core::time::Timestamp;
use coffer_fusefs::{File, FileName};
use coffer_memory::{GuardError, Guarded};
use coffer_os::entropy;
use coffer_pki::workload::{Serial, Summary, key_matches};
use ring::digest::{SHA256, digest};

use crate::task_files::FileOwner;
use crate::task_start::RunError;
pub(crate) use client::CertificateClient;
use client::FetchedCertificate;
pub(crate) use notifier::Notifier;
pub(crate) use renewer::{Renewer, RenewerHandle, Update};

/// The mode of `cert.pem` and `ca.pem`.
const PUBLIC_MODE: u32 = 0o444;

/// An error from building a certificate's files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetError {
    #[error("the managers sent a certificate that is incomplete or does not match its key")]
    Invalid,
    #[error("cannot allocate memory for a certificate")]
    Memory(#[from] GuardError),
}

/// The contents of one certificate's directory. The key always matches the certificate.
pub(crate) struct CertificateSet {
    serial: Serial,
    expires_at_secs: u64,
    /// A hash of the contents, so that a restarted daemon with the same certificate does not make
    /// a volume's holders outdated.
    pub version: u32,
    pub created_at: Timestamp,
    pub key: Arc<Guarded>,
    chain: Arc<Guarded>,
    roots: Arc<Guarded>,
    both: Arc<Guarded>,
}

/// One of a task's certificates, and whether the task's program has loaded it.
#[derive(Clone)]
pub(crate) struct HeldCertificate {
    pub current: Arc<CertificateSet>,
    /// The previous set, which a process or a starting systemd unit may still be reading.
    pub previous: Option<Arc<CertificateSet>>,
    /// The log index at which the managers confirmed the current set.
    pub revision: u64,
    /// The last revision at which `is_loaded` was true.
    pub loaded_revision: u64,
    /// Whether the program started with the current set, or has been notified of it.
    pub is_loaded: bool,
}

impl CertificateSet {
    /// Checks that the PEM texts belong together, and copies them into guarded memory.
    pub(crate) fn parse(
        key: &[u8],
        chain: &str,
        roots: &str,
        created_at: Timestamp,
    ) -> Result<Self, SetError> {
        let is_pair =
            str::from_utf8(key).is_ok_and(|key| key_matches(key, chain, &entropy::source()));
        let leaf = Summary::from_pem(chain).filter(|_| is_pair && !roots.is_empty());
        let leaf = leaf.ok_or(SetError::Invalid)?;
        Ok(Self {
            serial: leaf.serial.ok_or(SetError::Invalid)?,
            expires_at_secs: leaf.not_after_secs,
            version: version_of(&[chain, roots].concat()),
            created_at,
            key: concat_guarded(key, "")?,
            chain: concat_guarded(&[], chain)?,
            roots: concat_guarded(&[], roots)?,
            both: concat_guarded(key, chain)?,
        })
    }

    pub(crate) fn chain(&self) -> &str {
        str::from_utf8(self.chain.expose()).expect("the chain was copied from a string")
    }

    pub(crate) fn roots(&self) -> &str {
        str::from_utf8(self.roots.expose()).expect("the roots were copied from a string")
    }

    /// Builds the files of the grant's directory. `both.pem` contains the key, so it gets the key's
    /// mode. A certificate has no object ID, so the files use their service's.
    pub(crate) fn files(
        &self,
        grant: &CertificateGrant,
        service: ServiceId,
        owner: FileOwner,
    ) -> Result<Vec<File>, RunError> {
        let mut files = Vec::new();
        for (name, mode, content) in [
            ("cert.pem", PUBLIC_MODE, &self.chain),
            ("key.pem", grant.key_mode, &self.key),
            ("ca.pem", PUBLIC_MODE, &self.roots),
            ("both.pem", grant.key_mode, &self.both),
        ] {
            files.push(File {
                name: FileName::parse(&format!("{}/{name}", grant.target))
                    .map_err(|source| RunError::Target(grant.target.clone(), source))?,
                uid: grant.uid.unwrap_or(owner.uid),
                gid: grant.gid.unwrap_or(owner.gid),
                mode,
                object: service.to_string(),
                version: self.version.into(),
                // `HeldCertificate::from_files` reads the creation time back from this field.
                inputs_hash: self.created_at.nanos(),
                modified_ns: saturate(self.created_at.nanos()),
                content: Arc::clone(content),
            });
        }
        Ok(files)
    }
}

impl HeldCertificate {
    /// Reads a certificate back from its directory among a volume's files.
    pub(crate) fn from_files(files: &[File], target: &str) -> Option<Self> {
        let [key, chain, roots] = ["key.pem", "cert.pem", "ca.pem"].map(|name| {
            let path = format!("{target}/{name}");
            files.iter().find(|file| file.name.as_str() == path)
        });
        let chain = str::from_utf8(chain?.content.expose()).ok()?;
        let roots = str::from_utf8(roots?.content.expose()).ok()?;
        let created_at = Timestamp::from_nanos(key?.inputs_hash);
        let set = CertificateSet::parse(key?.content.expose(), chain, roots, created_at).ok()?;
        Some(Self {
            current: Arc::new(set),
            previous: None,
            revision: 0,
            loaded_revision: 0,
            is_loaded: false,
        })
    }

    fn first(
        FetchedCertificate { set, revision, .. }: FetchedCertificate,
        is_loaded: bool,
    ) -> Self {
        let loaded_revision = if is_loaded { revision } else { 0 };
        Self { current: set, previous: None, revision, loaded_revision, is_loaded }
    }

    /// Returns the previous set, or the current one if it never changed.
    pub(crate) fn previous(&self) -> &CertificateSet {
        self.previous.as_ref().unwrap_or(&self.current)
    }

    /// Applies a response from the managers. Returns whether the files change.
    fn update(&mut self, fetched: &FetchedCertificate, assigned_revision: Option<u64>) -> bool {
        let is_new = !Arc::ptr_eq(&fetched.set, &self.current);
        // A routine check keeps the revision, because reporting a new one costs a log entry.
        if is_new || assigned_revision > Some(self.revision) || fetched.revision < self.revision {
            self.revision = fetched.revision;
        }
        if is_new {
            self.previous = Some(std::mem::replace(&mut self.current, Arc::clone(&fetched.set)));
            self.is_loaded = false;
        } else if self.is_loaded {
            self.mark_loaded();
        }
        is_new
    }

    fn mark_loaded(&mut self) {
        self.is_loaded = true;
        self.loaded_revision = self.revision;
    }
}

/// Builds a volume's file that is no secret, such as the workload roots.
pub(crate) fn public_file(volume: ServiceId, name: &str, text: &str) -> Result<File, RunError> {
    let content = concat_guarded(&[], text);
    Ok(File {
        name: FileName::parse(name).expect("the name is valid"),
        uid: 0,
        gid: 0,
        mode: PUBLIC_MODE,
        object: volume.to_string(),
        version: version_of(text).into(),
        inputs_hash: 0,
        modified_ns: saturate(coffer_os::clock::now().nanos()),
        content: content
            .map_err(|error| RunError::Certificate(name.to_owned(), error.to_string()))?,
    })
}

pub(crate) fn version_of(pem: &str) -> u32 {
    digest(&SHA256, pem.as_bytes()).as_ref().first_chunk().copied().map_or(0, u32::from_be_bytes)
}

/// Concatenates a key and certificates in guarded memory.
fn concat_guarded(key: &[u8], certificates: &str) -> Result<Arc<Guarded>, GuardError> {
    let fill = |buffer: &mut [u8]| {
        let (first, second) = buffer.split_at_mut(key.len());
        first.copy_from_slice(key);
        second.copy_from_slice(certificates.as_bytes());
    };
    Guarded::filled(key.len() + certificates.len(), fill).map(Arc::new)
}
