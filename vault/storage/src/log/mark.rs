//! The mark file, which records the newest segment's number separately from the segments. Without
//! it, a log that has lost its newest segment would look like a valid, older log.
//!
//! ```text
//! two slots of 4096 bytes, for even and odd segment numbers
//! slot: a small sealed file (magic "COFFMRK1", version 1; body: number u64) | zeros
//! ```
//! A slot is written after its segment is on disk, and before anything in that segment is
//! acknowledged. The slots alternate, so a torn write leaves the other one intact.

use std::io;
use std::sync::Arc;

use super::LogKey;
use super::error::{LogError, io_error};
use super::format::segment_name;
use crate::dir::{Dir, StoredFile, replace};
use crate::disk_key::try_each_key;
use crate::seal::{FileError, FileFormat, array, open_file, seal_file};

const FORM: FileFormat = FileFormat { magic: b"COFFMRK1", version: 1 };
const SLOT: usize = 4096;
/// The size of the sealed data: header, nonce, number and tag, as in every small sealed file.
const SEALED: usize = 16 + 24 + 8 + 16;
/// A placeholder name for internal errors. Reported errors use the actual file name.
const NAME: &str = "mark";

/// The location of the mark file.
#[derive(Clone)]
pub struct MarkFile {
    pub dir: Arc<dyn Dir>,
    pub name: String,
}

/// An open mark file.
pub(super) struct Mark {
    file: Arc<dyn StoredFile>,
    location: MarkFile,
}

fn encode_slot(key: &LogKey, number: u64, random: [u8; 32]) -> Vec<u8> {
    let nonce = array(&random, 0);
    let body = number.to_le_bytes();
    let mut slot = seal_file(FORM, key.disk_key.expose(), nonce, &key.context, &body);
    slot.resize(SLOT, 0);
    slot
}

/// Returns the segment number in a slot. Fails if the slot is torn or cannot be opened.
fn decode_slot(key: &LogKey, slot: &[u8]) -> Result<u64, FileError> {
    let torn = FileError::DoesNotOpen { file: NAME, offset: 0 };
    let (sealed, rest) = slot.split_at_checked(SEALED).ok_or_else(|| torn.clone())?;
    // Until startup completes, a slot may be sealed under an older key.
    let body = try_each_key(&key.disk_key, |disk_key| {
        open_file(NAME, FORM, disk_key, &key.context, sealed)
    })?;
    if body.len() != 8 || slot.len() != SLOT || rest.iter().any(|byte| *byte != 0) {
        return Err(torn);
    }
    Ok(u64::from_le_bytes(array(&body, 0)))
}

impl MarkFile {
    /// Checks the mark against the newest segment on disk. Fails if a segment is missing or the
    /// mark is damaged.
    pub(super) fn check(&self, key: &LogKey, newest: u64) -> Result<(), LogError> {
        let file = match self.dir.read(&self.name) {
            Ok(file) => file,
            // The first segment may exist before the mark does.
            Err(error) if error.kind() == io::ErrorKind::NotFound && newest <= 1 => return Ok(()),
            Err(source) => return Err(io_error("reading", &self.name, source)),
        };

        let damaged = |offset| LogError::Mark { file: self.name.clone(), offset };
        if file.len() != 2 * SLOT {
            // Report the offset of the first missing or extra byte.
            return Err(damaged(file.len().min(2 * SLOT)));
        }

        let slots = [&file[..SLOT], &file[SLOT..]].map(|slot| decode_slot(key, slot));

        // An unknown version is reported as such, because it does not mean damage.
        for slot in &slots {
            if let Err(FileError::OtherVersion { found, .. }) = slot {
                return Err(LogError::Version { file: self.name.clone(), found: *found });
            }
        }

        let marked = match slots {
            [Ok(even), Ok(odd)] => even.max(odd),
            // A partially written slot is acceptable if there is a segment newer than the one in
            // the intact slot. The segment is written first, so this is what a crash during the
            // update leaves behind.
            [Ok(intact), Err(_)] | [Err(_), Ok(intact)] if newest > intact => intact,
            [Err(_), _] => return Err(damaged(0)),
            [Ok(_), Err(_)] => return Err(damaged(SLOT)),
        };

        if marked > newest {
            return Err(LogError::NewestMissing { file: segment_name(marked) });
        }
        Ok(())
    }

    /// Atomically writes a new mark file with `newest` in both slots.
    pub(super) fn renew(&self, key: &LogKey, newest: u64, random: [u8; 32]) -> io::Result<Mark> {
        let slot = encode_slot(key, newest, random);
        replace(self.dir.as_ref(), &self.name, &[slot.as_slice(), &slot].concat())?;
        Ok(Mark { file: self.dir.open(&self.name)?, location: self.clone() })
    }
}

impl Mark {
    /// Records a segment as the newest. The segment and its directory entry must already be on
    /// disk.
    pub(super) fn set(&self, key: &LogKey, number: u64, random: [u8; 32]) -> io::Result<()> {
        let offset = (number % 2) * u64::try_from(SLOT).expect("sizes fit in 64 bits");
        self.file.write_at(offset, &encode_slot(key, number, random))?;
        self.file.flush()
    }

    /// Rewrites both slots under the newest disk key, so that older keys can be dropped.
    pub(super) fn reseal(&mut self, key: &LogKey, newest: u64, random: [u8; 32]) -> io::Result<()> {
        *self = self.location.renew(key, newest, random)?;
        Ok(())
    }

    /// Returns the file name, for error messages.
    pub(super) fn name(&self) -> &str {
        &self.location.name
    }
}
