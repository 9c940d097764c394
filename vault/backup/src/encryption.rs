//! Backup encryption in the age format, to recipients or with a passphrase. This is the only module
//! that uses the age library.

use std::cell::Cell;
use std::io::{self, BufReader, Read, Write};
use std::iter;
use std::rc::Rc;

use age::secrecy::SecretString;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use coffer_core::limits::{BACKUP_RECIPIENTS_MAX, PASSPHRASE_BYTES_MIN};
use coffer_core::number::saturate;
use zeroize::Zeroizing;

/// The scrypt cost as a power of two. This is age's default, which takes about a second and 256
/// MiB.
const WORK_FACTOR: u8 = 18;
/// The highest scrypt cost accepted from a file, which is four times the default.
const WORK_FACTOR_MAX: u8 = 20;

/// The maximum size of the age header, which lists the recipients. This is enough for about 150
/// recipients, and a longer header is rejected.
const START_BYTES_MAX: u64 = 16 << 10;

/// The recipients or passphrase that a backup is encrypted to. It deliberately has no `Debug`,
/// `Clone` or comparison.
pub enum Lock {
    Recipients(Vec<Box<dyn Recipient + Send>>),
    Passphrase(SecretString),
}

/// The identities or passphrase that decrypt a backup. It deliberately has no `Debug`, `Clone` or
/// comparison.
pub enum Key {
    Identities(Vec<Box<dyn Identity + Send + Sync>>),
    Passphrase(SecretString),
}

/// An error for invalid recipients or an invalid passphrase.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum LockError {
    #[error("a backup needs recipients or a passphrase")]
    Nothing,
    #[error("a backup can be encrypted to recipients or with a passphrase, but not both")]
    Both,
    #[error("recipient {number} is not an age public key (age1...)")]
    Recipient { number: usize },
    #[error("too many recipients: {count}, the limit is {BACKUP_RECIPIENTS_MAX}")]
    TooMany { count: usize },
    #[error(
        "the passphrase must be at least {PASSPHRASE_BYTES_MIN} bytes long, because it protects every secret in the cluster"
    )]
    Short,
    #[error("the passphrase is not UTF-8")]
    NotText,
    #[error("these recipients cannot be combined")]
    Incompatible,
}

/// An error for an invalid identity or passphrase.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("an age identity or a passphrase is required to open a backup")]
    Nothing,
    #[error("use either an age identity or a passphrase to open a backup, not both")]
    Both,
    #[error("cannot parse the identity: expected lines of the form AGE-SECRET-KEY-1...")]
    Identity,
    #[error("the passphrase is not UTF-8")]
    NotText,
}

/// An error from decrypting a backup. None of its contents have been used.
#[derive(Debug, thiserror::Error)]
pub enum UnlockError {
    #[error("the input is not an age file, or its header is damaged")]
    NotAge,
    #[error("wrong identity or passphrase")]
    WrongKey,
    #[error("the file is encrypted with a passphrase, but an identity was given")]
    NeedsPassphrase,
    #[error("the file is encrypted to recipients, but a passphrase was given")]
    NeedsIdentity,
    #[error("the scrypt work factor is too high (2^{asked}, the limit is 2^{WORK_FACTOR_MAX})")]
    Work { asked: u8 },
    #[error("the backup cannot be read")]
    Io(#[source] io::Error),
}

fn passphrase(bytes: &[u8]) -> Option<SecretString> {
    Some(SecretString::from(std::str::from_utf8(bytes).ok()?.to_owned()))
}

impl Lock {
    /// Creates a lock from either recipient public keys or a passphrase. Fails if both are given.
    pub fn new(recipients: &[String], phrase: &Zeroizing<Vec<u8>>) -> Result<Self, LockError> {
        match (recipients.len(), phrase.len()) {
            (0, 0) => Err(LockError::Nothing),
            (0, length) if length < PASSPHRASE_BYTES_MIN => Err(LockError::Short),
            (0, _) => passphrase(phrase).map(Self::Passphrase).ok_or(LockError::NotText),
            (count, _) if count > BACKUP_RECIPIENTS_MAX => Err(LockError::TooMany { count }),
            (_, 0) => {
                let parsed = (1..).zip(recipients).map(|(number, text)| {
                    recipient(text.trim()).ok_or(LockError::Recipient { number })
                });
                Ok(Self::Recipients(parsed.collect::<Result<_, _>>()?))
            }
            (_, _) => Err(LockError::Both),
        }
    }

    /// Returns a writer that encrypts everything written to it.
    pub fn seal<W: Write>(self, out: W) -> io::Result<age::stream::StreamWriter<W>> {
        let encryptor = match self {
            Self::Recipients(recipients) => {
                let recipients = recipients.iter().map(|recipient| {
                    let recipient: &dyn Recipient = recipient.as_ref();
                    recipient
                });
                Encryptor::with_recipients(recipients)
            }
            Self::Passphrase(passphrase) => {
                let mut recipient = age::scrypt::Recipient::new(passphrase);
                recipient.set_work_factor(WORK_FACTOR);
                Encryptor::with_recipients(iter::once::<&dyn Recipient>(&recipient))
            }
        };
        encryptor.map_err(|_| io::Error::other(LockError::Incompatible))?.wrap_output(out)
    }
}

#[expect(deprecated, reason = "the `age` of LTS distributions has only X25519 keys")]
fn recipient(text: &str) -> Option<Box<dyn Recipient + Send>> {
    let recipient: age::x25519::Recipient = text.parse().ok()?;
    Some(Box::new(recipient))
}

impl Key {
    /// Creates a key from either the contents of an identity file or a passphrase. Fails if both
    /// are given.
    pub fn new(
        identity: &Zeroizing<Vec<u8>>,
        phrase: &Zeroizing<Vec<u8>>,
    ) -> Result<Self, KeyError> {
        match (identity.is_empty(), phrase.is_empty()) {
            (true, true) => Err(KeyError::Nothing),
            (false, false) => Err(KeyError::Both),
            (true, false) => passphrase(phrase).map(Self::Passphrase).ok_or(KeyError::NotText),
            (false, true) => {
                let file = IdentityFile::from_buffer(identity.as_slice());
                let file = file.map_err(|_| KeyError::Identity)?;
                let identities = file.into_identities().map_err(|_| KeyError::Identity)?;
                if identities.is_empty() {
                    Err(KeyError::Identity)
                } else {
                    Ok(Self::Identities(identities))
                }
            }
        }
    }

    /// Returns a reader that decrypts the file. Only the header is checked here, so damage to the
    /// rest shows up as an error of the reader.
    pub fn open<R: Read>(self, file: R) -> Result<impl Read, UnlockError> {
        // Limit the header, which is read into memory, but not the encrypted data after it.
        let remaining = Rc::new(Cell::new(START_BYTES_MAX));
        let file = BufReader::new(LimitedReader { file, left: Rc::clone(&remaining) });
        let decryptor = Decryptor::new_buffered(file).map_err(|error| unlock_error(&error))?;
        remaining.set(u64::MAX);

        let opened = match self {
            Self::Identities(_) if decryptor.is_scrypt() => {
                return Err(UnlockError::NeedsPassphrase);
            }
            Self::Passphrase(_) if !decryptor.is_scrypt() => {
                return Err(UnlockError::NeedsIdentity);
            }
            Self::Identities(identities) => decryptor.decrypt(identities.iter().map(|identity| {
                let identity: &dyn Identity = identity.as_ref();
                identity
            })),
            Self::Passphrase(passphrase) => {
                let mut identity = age::scrypt::Identity::new(passphrase);
                // The file chooses the work factor, and so how much time and memory this takes.
                identity.set_max_work_factor(WORK_FACTOR_MAX);
                decryptor.decrypt(iter::once::<&dyn Identity>(&identity))
            }
        };
        opened.map_err(|error| unlock_error(&error))
    }
}

/// A reader with a byte limit.
struct LimitedReader<R> {
    file: R,
    left: Rc<Cell<u64>>,
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let remaining = self.left.get();
        let bytes_read = self.file.by_ref().take(remaining).read(buffer)?;
        if remaining != u64::MAX {
            self.left.set(remaining.saturating_sub(saturate::<u64>(bytes_read)));
        }
        Ok(bytes_read)
    }
}

/// Converts an error from the age library, so that its messages are not shown to users.
/// Unrecognized variants, which the library may add in the future, are reported as `NotAge`.
fn unlock_error(error: &DecryptError) -> UnlockError {
    match error {
        DecryptError::NoMatchingKeys
        | DecryptError::KeyDecryptionFailed
        | DecryptError::DecryptionFailed => UnlockError::WrongKey,
        DecryptError::ExcessiveWork { required, .. } => UnlockError::Work { asked: *required },
        DecryptError::Io(error)
            if !matches!(
                error.kind(),
                io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
            ) =>
        {
            UnlockError::Io(io::Error::new(error.kind(), error.to_string()))
        }
        _ => UnlockError::NotAge,
    }
}
