//! The format of a backup before encryption: a fixed preamble (`head`), followed by a sequence of
//! parts. The last part contains a record count and a digest of everything before it.
//!
//! ```text
//! head:  magic "COFFBAK1" | version u16 | reserved u16 = 0
//! part:  kind u8 | length u32 | bytes
//! parts: header, keyring, record ..., end
//! end:   number of records u64 | bytes before this part u64 | SHA-256 of all of them 32
//! ```
//! The encryption detects modified, truncated or reordered data. The end part detects data that was
//! already wrong when it was encrypted.

use std::io::{self, Read, Write};

use coffer_core::id::{ClusterId, NodeId};
use coffer_core::time::Timestamp;
use ring::digest::{Context, SHA256};
use zeroize::Zeroizing;

const MAGIC: &[u8; 8] = b"COFFBAK1";
const VERSION: u16 = 1;
const HEAD_BYTES: usize = 12;
const PART_HEAD: usize = 5;
const HEADER_BYTES: usize = 25 + 25 + 4 + 7 * 8;
const END_BYTES: usize = 8 + 8 + 32;

const HEADER: u8 = 1;
const KEYRING: u8 = 2;
const RECORD: u8 = 3;
const END: u8 = 4;

/// A backup's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub cluster: ClusterId,
    /// The manager that the backup was taken from.
    pub node: NodeId,
    pub recovery_epoch: u32,
    /// The log index that the backup reflects.
    pub index: u64,
    pub taken_at: Timestamp,
    pub secrets: u64,
    pub configs: u64,
    pub services: u64,
    pub nodes: u64,
    pub volumes: u64,
}

/// An error for decrypted data that is not a complete backup. Offsets refer to the plaintext.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("the file decrypts, but it is not a Coffer backup")]
    NotABackup,
    #[error(
        "the format version is {found}, but this program reads version {VERSION}: use a newer version"
    )]
    Version { found: u16 },
    #[error("offset {offset}: unexpected or out-of-order section")]
    Order { offset: u64 },
    #[error("offset {offset}: {reason}")]
    Content { offset: u64, reason: &'static str },
    #[error("offset {offset}: the file is truncated")]
    Truncated { offset: u64 },
    #[error("offset {offset}: the file is damaged or truncated")]
    Damaged {
        offset: u64,
        #[source]
        source: io::Error,
    },
    #[error("cannot read the rest of the backup")]
    Io(#[source] io::Error),
}

impl Header {
    fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend_from_slice(self.cluster.object().as_bytes());
        bytes.extend_from_slice(self.node.object().as_bytes());
        bytes.extend_from_slice(&self.recovery_epoch.to_le_bytes());
        for number in [
            self.index,
            self.taken_at.nanos(),
            self.secrets,
            self.configs,
            self.services,
            self.nodes,
            self.volumes,
        ] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        if bytes.len() != HEADER_BYTES {
            return None;
        }
        let text_at = |offset: usize| std::str::from_utf8(&bytes[offset..offset + 25]).ok();
        let number_at = |index: usize| u64::from_le_bytes(array(bytes, 54 + 8 * index));
        Some(Self {
            cluster: ClusterId::parse(text_at(0)?).ok()?,
            node: NodeId::parse(text_at(25)?).ok()?,
            recovery_epoch: u32::from_le_bytes(array(bytes, 50)),
            index: number_at(0),
            taken_at: Timestamp::from_nanos(number_at(1)),
            secrets: number_at(2),
            configs: number_at(3),
            services: number_at(4),
            nodes: number_at(5),
            volumes: number_at(6),
        })
    }
}

/// A writer that emits a backup's parts in order.
pub struct Writer<W> {
    out: W,
    digest: Context,
    bytes: u64,
    records: u64,
}

impl<W: Write> Writer<W> {
    /// Writes the preamble, the header and the keyring.
    pub fn start(out: W, header: Header, keyring: &[u8]) -> io::Result<Self> {
        let mut writer = Self { out, digest: Context::new(&SHA256), bytes: 0, records: 0 };
        writer.write_bytes(MAGIC)?;
        writer.write_bytes(&VERSION.to_le_bytes())?;
        writer.write_bytes(&[0; 2])?;
        writer.write_part(HEADER, &header.to_bytes())?;
        writer.write_part(KEYRING, keyring)?;
        Ok(writer)
    }

    /// Writes the next record.
    pub fn write_record(&mut self, record: &[u8]) -> io::Result<()> {
        self.records += 1;
        self.write_part(RECORD, record)
    }

    /// Writes the end part and returns the underlying writer.
    pub fn finish(mut self) -> io::Result<W> {
        let end = encode_end(self.records, self.bytes, self.digest.clone());
        self.write_part(END, &end)?;
        Ok(self.out)
    }

    fn write_part(&mut self, kind: u8, bytes: &[u8]) -> io::Result<()> {
        let length = u32::try_from(bytes.len()).map_err(io::Error::other)?;
        self.write_bytes(&[kind])?;
        self.write_bytes(&length.to_le_bytes())?;
        self.write_bytes(bytes)
    }

    fn write_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.digest.update(bytes);
        self.bytes += as_u64(bytes.len());
        self.out.write_all(bytes)
    }
}

/// Encodes the end part, given the number of records, and the size and digest of all earlier data.
fn encode_end(records: u64, size: u64, digest: Context) -> Vec<u8> {
    let mut end = Vec::with_capacity(END_BYTES);
    end.extend_from_slice(&records.to_le_bytes());
    end.extend_from_slice(&size.to_le_bytes());
    end.extend_from_slice(digest.finish().as_ref());
    end
}

/// A reader that consumes a backup's parts in order.
pub struct Reader<R> {
    input: R,
    digest: Context,
    bytes: u64,
    records: u64,
}

impl<R: Read> Reader<R> {
    /// Reads the preamble and the header.
    pub fn start(input: R) -> Result<(Self, Header), FormatError> {
        let mut reader = Self { input, digest: Context::new(&SHA256), bytes: 0, records: 0 };
        let mut head = Zeroizing::new(Vec::new());
        if !reader.read_bytes(HEAD_BYTES, &mut head)? || head[..8] != *MAGIC {
            return Err(FormatError::NotABackup);
        }
        let version = u16::from_le_bytes(array(&head, 8));
        if version != VERSION {
            return Err(FormatError::Version { found: version });
        }
        if head[10..] != [0; 2] {
            return Err(FormatError::Order { offset: 10 });
        }
        let offset = reader.bytes;
        let (kind, bytes) = reader.read_part()?;
        let header = (kind == HEADER).then(|| Header::from_bytes(&bytes)).flatten();
        Ok((reader, header.ok_or(FormatError::Order { offset })?))
    }

    /// Reads the keyring, which follows the header.
    pub fn read_keyring(&mut self) -> Result<Zeroizing<Vec<u8>>, FormatError> {
        let offset = self.bytes;
        let (kind, bytes) = self.read_part()?;
        if kind == KEYRING { Ok(bytes) } else { Err(FormatError::Order { offset }) }
    }

    /// Reads the next record. Returns `None` after verifying the end part and that no data follows
    /// it.
    pub fn read_record(&mut self) -> Result<Option<Zeroizing<Vec<u8>>>, FormatError> {
        let offset = self.bytes;
        // Copy the digest first, because the end part does not cover itself.
        let digest = self.digest.clone();
        let (kind, bytes) = self.read_part()?;
        match kind {
            RECORD => {
                self.records += 1;
                Ok(Some(bytes))
            }
            END => {
                if *bytes != encode_end(self.records, offset, digest) {
                    let reason = "the end marker does not match the preceding data";
                    return Err(FormatError::Content { offset, reason });
                }

                let offset = self.bytes;
                if self.read_bytes(1, &mut Zeroizing::new(Vec::new()))? {
                    let reason = "unexpected data after the end marker";
                    return Err(FormatError::Content { offset, reason });
                }
                Ok(None)
            }
            _ => Err(FormatError::Order { offset }),
        }
    }

    /// Returns the number of bytes read so far.
    pub fn offset(&self) -> u64 {
        self.bytes
    }

    fn read_part(&mut self) -> Result<(u8, Zeroizing<Vec<u8>>), FormatError> {
        let offset = self.bytes;
        let mut head = Zeroizing::new(Vec::new());
        if !self.read_bytes(PART_HEAD, &mut head)? {
            return Err(FormatError::Truncated { offset });
        }
        let length = usize::try_from(u32::from_le_bytes(array(&head, 1)));
        let length = length.map_err(|_| FormatError::Order { offset })?;
        let mut bytes = Zeroizing::new(Vec::new());
        if !self.read_bytes(length, &mut bytes)? {
            return Err(FormatError::Truncated { offset });
        }
        Ok((head[0], bytes))
    }

    /// Reads `count` bytes, and returns `false` if there are fewer. Memory is only allocated for
    /// bytes that actually arrive.
    fn read_bytes(&mut self, count: usize, buffer: &mut Vec<u8>) -> Result<bool, FormatError> {
        let bytes_read = self.input.by_ref().take(as_u64(count)).read_to_end(buffer);
        let offset = self.bytes;
        let bytes_read = bytes_read.map_err(|source| match source.kind() {
            io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => {
                FormatError::Damaged { offset, source }
            }
            _ => FormatError::Io(source),
        })?;
        self.digest.update(buffer);
        self.bytes += as_u64(bytes_read);
        Ok(bytes_read == count)
    }
}

fn array<const N: usize>(bytes: &[u8], offset: usize) -> [u8; N] {
    *bytes[offset..].first_chunk().expect("the length was checked")
}

fn as_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).expect("sizes fit in 64 bits")
}
