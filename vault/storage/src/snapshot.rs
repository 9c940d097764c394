//! Snapshot files, which store records in separately encrypted chunks called pieces. The key is
//! derived from a data key, so any manager in the cluster can decrypt a snapshot.
//!
//! ```text
//! head:  magic "COFFSNP1" | version u16 | reserved 2 = 0 | epoch u32 | salt 32
//! piece: body length u32 | is last u8 | reserved 3 = 0 | body | tag 16
//! body:  record ...   record: length u32 | bytes
//! ```
//! Piece n is sealed with nonce n. The file header, n and the piece header are its associated data.

use std::io::{self, Read};
use std::sync::Arc;

use coffer_core::id::ClusterId;
use coffer_core::keys::seal::{DataKey, Epoch};
use coffer_core::number::saturate;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};

use super::dir::{Dir, StoredFile, create_afresh};
use super::keyring::Keyring;
use super::rate_limiter::RateLimiter;
use super::seal::array;

const MAGIC: &[u8; 8] = b"COFFSNP1";
const VERSION: u16 = 1;
const HEAD_BYTES: usize = 48;
const PIECE_HEAD: usize = 8;
const TAG: usize = 16;
/// The size at which a piece is encrypted and written. It is large enough for the cipher to run at
/// full speed, and small enough to read without using much memory.
const PIECE_BYTES: usize = 128 << 10;
/// The number of bytes written between flushes. It limits how long a snapshot can delay the log's
/// own flushes.
const FLUSH_BYTES: u64 = 1 << 20;
/// The rate limit for writing snapshots, which are less urgent than log writes.
const BYTES_PER_SECOND: u64 = 200_000_000;
/// The size of the read buffer.
const READ_BYTES: usize = 256 << 10;

/// An error from reading a snapshot, with the file and offset.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{file}: offset 0: not a snapshot")]
    NotASnapshot { file: String },
    #[error(
        "{file}: offset 8: format version {found} is not supported; this program reads version {VERSION}"
    )]
    Version { file: String, found: u16 },
    #[error(
        "{file}: offset 12: sealed under epoch {epoch}, which this node's keyring does not have"
    )]
    Epoch { file: String, epoch: u32 },
    #[error("{file}: offset {offset}: damaged, or belongs to another cluster")]
    Damaged { file: String, offset: u64 },
    #[error("{file}: offset {offset}: cannot read the file")]
    Io {
        file: String,
        offset: u64,
        #[source]
        source: io::Error,
    },
}

struct SnapshotCipher {
    key: LessSafeKey,
    head: [u8; HEAD_BYTES],
}

impl SnapshotCipher {
    fn new(key: DataKey<'_>, cluster: ClusterId, head: [u8; HEAD_BYTES]) -> Self {
        let prk = Salt::new(HKDF_SHA256, &head[16..]).extract(key.bytes);
        let cluster = cluster.object();
        let info = [b"coffer snapshot v1\0".as_slice(), cluster.as_bytes()];
        let expanded = prk.expand(&info, &CHACHA20_POLY1305);
        let key = expanded.map(UnboundKey::from).expect("HKDF can produce 32 bytes");
        Self { key: LessSafeKey::new(key), head }
    }

    fn nonce(piece: u64) -> Nonce {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&piece.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    fn associated_data(&self, piece: u64, piece_head: &[u8]) -> Aad<Vec<u8>> {
        Aad::from([&self.head, piece.to_le_bytes().as_slice(), piece_head].concat())
    }
}

/// A writer for a snapshot file. The file gets its final name only in `finish`.
pub struct SnapshotWriter {
    dir: Arc<dyn Dir>,
    name: String,
    file: Arc<dyn StoredFile>,
    cipher: SnapshotCipher,
    offset: u64,
    piece: u64,
    buffer: Vec<u8>,
    /// The offset up to which the file has been flushed.
    flushed: u64,
    pace: RateLimiter,
}

impl SnapshotWriter {
    /// Creates a temporary snapshot file and writes its header. The salt must be random.
    pub fn create(
        dir: Arc<dyn Dir>,
        name: &str,
        key: DataKey<'_>,
        cluster: ClusterId,
        salt: [u8; 32],
    ) -> io::Result<Self> {
        let file = create_afresh(dir.as_ref(), &format!("{name}.new"))?;

        // The layout is in the module documentation. The reserved bytes stay zero.
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(MAGIC);
        head[8..10].copy_from_slice(&VERSION.to_le_bytes());
        head[12..16].copy_from_slice(&key.epoch.0.to_le_bytes());
        head[16..].copy_from_slice(&salt);
        file.write_at(0, &head)?;

        let mut writer = Self {
            dir,
            name: name.to_owned(),
            file,
            cipher: SnapshotCipher::new(key, cluster, head),
            offset: saturate::<u64>(HEAD_BYTES),
            piece: 0,
            buffer: Vec::new(),
            flushed: 0,
            pace: RateLimiter::new(BYTES_PER_SECOND),
        };
        writer.start_piece();
        Ok(writer)
    }

    fn start_piece(&mut self) {
        self.buffer.clear();
        self.buffer.resize(PIECE_HEAD, 0);
    }

    /// Adds a record.
    pub fn push(&mut self, record: &[u8]) -> io::Result<()> {
        let length = u32::try_from(record.len()).map_err(io::Error::other)?;
        self.buffer.extend_from_slice(&length.to_le_bytes());
        self.buffer.extend_from_slice(record);
        if self.buffer.len() >= PIECE_BYTES { self.write_piece(false) } else { Ok(()) }
    }

    fn write_piece(&mut self, is_last: bool) -> io::Result<()> {
        let length = u32::try_from(self.buffer.len() - PIECE_HEAD).map_err(io::Error::other)?;
        self.buffer[..4].copy_from_slice(&length.to_le_bytes());
        self.buffer[4] = u8::from(is_last);
        let (head, body) = self.buffer.split_at_mut(PIECE_HEAD);
        let aad = self.cipher.associated_data(self.piece, head);
        let nonce = SnapshotCipher::nonce(self.piece);
        let tag = self.cipher.key.seal_in_place_separate_tag(nonce, aad, body);
        let tag = tag.map_err(|_| io::Error::other("a snapshot chunk is too large to encrypt"))?;
        self.buffer.extend_from_slice(tag.as_ref());
        self.file.write_at(self.offset, &self.buffer)?;
        self.offset += saturate::<u64>(self.buffer.len());
        self.piece += 1;
        if self.offset - self.flushed >= FLUSH_BYTES {
            self.file.flush_and_drop_cache()?;
            self.flushed = self.offset;
        }
        self.pace.throttle(saturate::<u64>(self.buffer.len()));
        self.start_piece();
        Ok(())
    }

    /// Writes the last piece, flushes the file, and renames it into place.
    pub fn finish(mut self) -> io::Result<()> {
        self.write_piece(true)?;
        self.file.flush_and_drop_cache()?;
        self.dir.rename(&format!("{}.new", self.name), &self.name)?;
        self.dir.flush()
    }
}

/// Decrypts a snapshot and passes its records to `visit`, in order. If `visit` returns `None`,
/// the snapshot is reported as damaged. `name` is used in errors.
pub fn read_records(
    name: &str,
    bytes: impl Read,
    keyring: &Keyring,
    cluster: ClusterId,
    mut visit: impl FnMut(&[u8]) -> Option<()>,
) -> Result<(), SnapshotError> {
    let mut source = Source { bytes: io::BufReader::with_capacity(READ_BYTES, bytes), offset: 0 };
    let io_error = |offset, source| SnapshotError::Io { file: name.to_owned(), offset, source };
    let damaged = |offset| SnapshotError::Damaged { file: name.to_owned(), offset };

    // `parse_head` rejects a header that is too short.
    let mut head = Vec::new();
    source.read_into(HEAD_BYTES, &mut head).map_err(|error| io_error(0, error))?;
    let cipher = parse_head(name, &head, keyring, cluster)?;

    let mut body = Vec::new();
    for piece in 0.. {
        let offset = source.offset;
        let is_last = open_piece(&cipher, piece, &mut source, &mut body)
            .map_err(|error| io_error(offset, error))?
            .ok_or_else(|| damaged(offset))?;
        split_records(&body, &mut visit).ok_or_else(|| damaged(offset))?;
        if is_last {
            break;
        }
    }

    // Nothing may follow the last piece.
    let offset = source.offset;
    let has_more = source.read_into(1, &mut Vec::new()).map_err(|error| io_error(offset, error))?;
    if has_more { Err(damaged(offset)) } else { Ok(()) }
}

/// Checks a file's header, and derives the cipher for its pieces.
fn parse_head(
    name: &str,
    head: &[u8],
    keyring: &Keyring,
    cluster: ClusterId,
) -> Result<SnapshotCipher, SnapshotError> {
    let file = name.to_owned();
    if head.len() < HEAD_BYTES || !head.starts_with(MAGIC) {
        return Err(SnapshotError::NotASnapshot { file });
    }

    let version = u16::from_le_bytes(array(head, 8));
    if version != VERSION {
        return Err(SnapshotError::Version { file, found: version });
    }

    let epoch = u32::from_le_bytes(array(head, 12));
    let key = keyring.key(Epoch(epoch)).ok_or(SnapshotError::Epoch { file, epoch })?;
    Ok(SnapshotCipher::new(key, cluster, array(head, 0)))
}

/// A reader that tracks its offset in the file.
struct Source<R> {
    bytes: R,
    offset: u64,
}

impl<R: Read> Source<R> {
    /// Reads `count` bytes, and returns `false` if there are fewer. Memory is only allocated for
    /// bytes that exist.
    fn read_into(&mut self, count: usize, buffer: &mut Vec<u8>) -> io::Result<bool> {
        buffer.clear();
        let n = self.bytes.by_ref().take(saturate::<u64>(count)).read_to_end(buffer)?;
        self.offset += saturate::<u64>(n);
        Ok(n == count)
    }
}

/// Decrypts a piece into `body`. Returns whether it is the last piece, or `None` if it is invalid.
fn open_piece(
    cipher: &SnapshotCipher,
    piece: u64,
    source: &mut Source<impl Read>,
    body: &mut Vec<u8>,
) -> io::Result<Option<bool>> {
    if !source.read_into(PIECE_HEAD, body)? {
        return Ok(None);
    }

    let head: [u8; PIECE_HEAD] = array(body, 0);
    let length = saturate::<usize>(u32::from_le_bytes(array(&head, 0)));
    if !source.read_into(length.saturating_add(TAG), body)? {
        return Ok(None);
    }

    let aad = cipher.associated_data(piece, &head);
    if cipher.key.open_in_place(SnapshotCipher::nonce(piece), aad, body).is_err() {
        return Ok(None);
    }
    body.truncate(length);

    // The flag is trusted only now that the piece has been authenticated.
    Ok(match head[4] {
        0 => Some(false),
        1 => Some(true),
        _ => None,
    })
}

fn split_records(mut body: &[u8], visit: &mut impl FnMut(&[u8]) -> Option<()>) -> Option<()> {
    while !body.is_empty() {
        let (length, rest) = body.split_first_chunk::<4>()?;
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        let (record, rest) = rest.split_at_checked(length)?;
        visit(record)?;
        body = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dir::RealDir;

    fn keyring() -> Keyring {
        Keyring::with_first_key(|key| key.fill(3)).unwrap()
    }

    fn cluster(n: u8) -> ClusterId {
        ClusterId::from_entropy([n; 17])
    }

    fn encode_snapshot(records: &[Vec<u8>]) -> Vec<u8> {
        let temp = coffer_testkit::temp_dir();
        let dir: Arc<dyn Dir> = Arc::new(RealDir::open(temp.path()).unwrap());
        let ring = keyring();
        let mut writer =
            SnapshotWriter::create(Arc::clone(&dir), "s", ring.newest(), cluster(1), [4; 32])
                .unwrap();
        for record in records {
            writer.push(record).unwrap();
        }
        writer.finish().unwrap();
        dir.read("s").unwrap()
    }

    fn read(bytes: &[u8], cluster_id: ClusterId) -> Result<Vec<Vec<u8>>, SnapshotError> {
        let mut records = vec![];
        let collect = |record: &[u8]| {
            records.push(record.to_vec());
            Some(())
        };
        read_records("s", bytes, &keyring(), cluster_id, collect)?;
        Ok(records)
    }

    #[test]
    fn records_round_trip_across_pieces() {
        let records: Vec<_> = (0..5_u8).map(|n| vec![n; 50_000]).collect();
        let bytes = encode_snapshot(&records);
        assert_eq!(read(&bytes, cluster(1)).unwrap(), records);
        assert!(read(&bytes, cluster(2)).is_err(), "another cluster cannot open the snapshot");
    }

    // Covers case 27 in docs/attacks.md.
    #[test]
    fn flipped_missing_or_added_byte_is_rejected() {
        let bytes = encode_snapshot(&[b"one".to_vec(), b"two".to_vec()]);
        coffer_testkit::assert_golden("snapshot", &bytes);
        for offset in 0..bytes.len() {
            let mut altered = bytes.clone();
            altered[offset] ^= 1;
            let error = read(&altered, cluster(1)).unwrap_err();
            assert!(error.to_string().starts_with("s: offset "), "byte {offset}: {error}");
            assert!(read(&bytes[..offset], cluster(1)).is_err(), "truncated at {offset}");
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        assert!(matches!(read(&longer, cluster(1)), Err(SnapshotError::Damaged { .. })));
    }

    // Covers case 28 in docs/attacks.md.
    #[test]
    fn reordered_pieces_are_rejected() {
        let bytes = encode_snapshot(&(0..4_u8).map(|n| vec![n; 140_000]).collect::<Vec<_>>());
        let piece_len = PIECE_HEAD + 4 + 140_000 + TAG;
        let first = HEAD_BYTES;
        let second = HEAD_BYTES + piece_len;
        let mut swapped = bytes.clone();
        swapped[first..second].copy_from_slice(&bytes[second..second + piece_len]);
        swapped[second..second + piece_len].copy_from_slice(&bytes[first..second]);
        assert!(matches!(read(&swapped, cluster(1)), Err(SnapshotError::Damaged { .. })));
    }
}
