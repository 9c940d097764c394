//! The binary format of segments and batches. Numbers are little-endian.
//!
//! ```text
//! segment: header block 4096 | batch | batch ...
//! header:  magic 8 | version u16 | reserved 6 | number u64 | size u64 | salt 32 | zeros | tag 16
//! batch:   magic u32 | body length u32 | counter u64 | previous tag 16 | tag 16 | reserved 16
//!          | body | zeros up to the next multiple of 4096
//! ```
//! A segment's key is derived from the disk key, the salt, the node and the segment number. Nonces
//! are counters: 0 seals the header, and n seals the nth batch.

use std::sync::Arc;

use coffer_core::number::saturate;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use zeroize::Zeroizing;

use crate::disk_key::DiskKey;
use crate::seal::array;

/// The name prefix of spare files, which can become segments.
pub(super) const SPARE: &str = "spare.";

/// Returns a segment's file name.
pub(super) fn segment_name(number: u64) -> String {
    format!("{number:016x}.seg")
}

/// Batches are aligned to this size, so that a flush never rewrites a block that holds an
/// acknowledged batch.
pub const BATCH_ALIGN: usize = 4096;
/// The size of a segment header.
pub(super) const SEGMENT_HEAD: usize = 4096;
/// The size of a batch header.
pub(super) const BATCH_HEAD: usize = 64;
pub(super) const TAG: usize = 16;
const SEGMENT_MAGIC: &[u8; 8] = b"COFFLOG1";
const BATCH_MAGIC: u32 = u32::from_le_bytes(*b"CBT1");
const VERSION: u16 = 1;

// The offsets of the fields in a segment header.
const VERSION_AT: usize = 8;
pub(super) const NUMBER_AT: usize = 16;
const SIZE_AT: usize = 24;
const SALT_AT: usize = 32;

// The offsets of the fields in a batch header.
const BODY_LEN_AT: usize = 4;
const COUNTER_AT: usize = 8;
const PREVIOUS_TAG_AT: usize = 16;
const TAG_AT: usize = 32;

/// The material that segment keys are derived from. Clones share the disk key.
#[derive(Clone)]
pub struct LogKey {
    /// The cluster and node IDs, which bind the log to this node.
    pub context: Vec<u8>,
    pub disk_key: Arc<DiskKey>,
}

/// The key of one segment.
pub(super) struct SegmentKey {
    key: LessSafeKey,
    number: u64,
}

impl LogKey {
    /// Derives a segment's key from the disk key of the given generation. If the generation is
    /// unknown, the resulting key cannot decrypt anything.
    pub(super) fn derive_segment_key(
        &self,
        number: u64,
        salt: &[u8; 32],
        generation: usize,
    ) -> SegmentKey {
        let disk_key = self.disk_key.generation(generation);
        let prk = Salt::new(HKDF_SHA256, salt).extract(disk_key.unwrap_or(&[0; 32]));
        let number_bytes = number.to_le_bytes();
        let info = [b"coffer log v1\0".as_slice(), &self.context, &number_bytes];
        let expanded = prk.expand(&info, &CHACHA20_POLY1305);
        let key = expanded.map(UnboundKey::from).expect("HKDF can produce 32 bytes");
        SegmentKey { key: LessSafeKey::new(key), number }
    }
}

/// An error from parsing a segment header or a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FormatError {
    /// There is no header or batch at this position.
    Absent,
    /// The data is malformed or fails authentication.
    Damaged,
    /// The data has an unsupported format version, probably because a newer release wrote it.
    Version(u16),
}

/// The fields of a segment header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SegmentHead {
    pub number: u64,
    pub size: u64,
    pub salt: [u8; 32],
}

/// Builds a header block, sealed under the given disk key generation.
pub(super) fn encode_segment(
    key: &LogKey,
    head: SegmentHead,
    generation: usize,
) -> (Vec<u8>, SegmentKey) {
    let mut block = vec![0; SEGMENT_HEAD];
    block[..VERSION_AT].copy_from_slice(SEGMENT_MAGIC);
    block[VERSION_AT..VERSION_AT + 2].copy_from_slice(&VERSION.to_le_bytes());
    block[NUMBER_AT..SIZE_AT].copy_from_slice(&head.number.to_le_bytes());
    block[SIZE_AT..SALT_AT].copy_from_slice(&head.size.to_le_bytes());
    block[SALT_AT..SALT_AT + head.salt.len()].copy_from_slice(&head.salt);
    let segment = key.derive_segment_key(head.number, &head.salt, generation);
    let (header, tag) = block.split_at_mut(SEGMENT_HEAD - TAG);
    tag.copy_from_slice(&segment.seal(0, header, &mut []));
    (block, segment)
}

/// Parses and authenticates a header block. Returns its fields, the segment's key, and the
/// generation of the disk key that it is sealed under.
pub(super) fn parse_segment(
    key: &LogKey,
    file: &[u8],
) -> Result<(SegmentHead, SegmentKey, usize), FormatError> {
    let block = file.get(..SEGMENT_HEAD).ok_or(FormatError::Absent)?;
    if !block.starts_with(SEGMENT_MAGIC) {
        return Err(FormatError::Absent);
    }

    let version = u16::from_le_bytes(array(block, VERSION_AT));
    if version != VERSION {
        return Err(FormatError::Version(version));
    }

    let head = SegmentHead {
        number: u64::from_le_bytes(array(block, NUMBER_AT)),
        size: u64::from_le_bytes(array(block, SIZE_AT)),
        salt: array(block, SALT_AT),
    };

    // The header does not say which disk key it is sealed under, so try each one.
    let (header, tag) = block.split_at(SEGMENT_HEAD - TAG);
    for (generation, _) in key.disk_key.all() {
        let segment_key = key.derive_segment_key(head.number, &head.salt, generation);
        if segment_key.open(0, header, &mut tag.to_vec()).is_some() {
            return Ok((head, segment_key, generation));
        }
    }
    Err(FormatError::Damaged)
}

/// A decrypted batch.
pub(super) struct Batch {
    pub counter: u64,
    pub previous_tag: [u8; TAG],
    pub tag: [u8; TAG],
    pub body: Zeroizing<Vec<u8>>,
    /// The batch's size on disk in bytes, including padding.
    pub length: usize,
}

/// Reserves space for a batch header. Append the records, then call `finish_batch`.
pub(super) fn start_batch(out: &mut Vec<u8>) {
    out.clear();
    out.resize(BATCH_HEAD, 0);
}

/// Seals a batch in place and pads it. Returns its tag.
pub(super) fn finish_batch(
    key: &SegmentKey,
    counter: u64,
    previous_tag: &[u8; TAG],
    out: &mut Vec<u8>,
) -> [u8; TAG] {
    let length = u32::try_from(out.len() - BATCH_HEAD).expect("a batch is below 4 GiB");
    out[..BODY_LEN_AT].copy_from_slice(&BATCH_MAGIC.to_le_bytes());
    out[BODY_LEN_AT..COUNTER_AT].copy_from_slice(&length.to_le_bytes());
    out[COUNTER_AT..PREVIOUS_TAG_AT].copy_from_slice(&counter.to_le_bytes());
    out[PREVIOUS_TAG_AT..TAG_AT].copy_from_slice(previous_tag);
    let (head, body) = out.split_at_mut(BATCH_HEAD);
    let tag = key.seal(counter, &head[..TAG_AT], body);
    head[TAG_AT..TAG_AT + TAG].copy_from_slice(&tag);
    out.resize(out.len().next_multiple_of(BATCH_ALIGN), 0);
    tag
}

/// Returns a batch's length according to its unauthenticated header, or the header size if no batch
/// starts here.
pub(super) fn batch_length(head: &[u8]) -> usize {
    if head.len() < BATCH_HEAD || u32::from_le_bytes(array(head, 0)) != BATCH_MAGIC {
        return BATCH_HEAD;
    }
    let body_len = saturate::<usize>(u32::from_le_bytes(array(head, BODY_LEN_AT)));
    body_len.saturating_add(BATCH_HEAD).checked_next_multiple_of(BATCH_ALIGN).unwrap_or(usize::MAX)
}

/// Parses and decrypts the batch at the start of `bytes`. The caller must check the chain.
pub(super) fn parse_batch(key: &SegmentKey, bytes: &[u8]) -> Result<Batch, FormatError> {
    let head = bytes.get(..BATCH_HEAD).ok_or(FormatError::Absent)?;
    if head.iter().all(|byte| *byte == 0) {
        return Err(FormatError::Absent);
    }
    // The reserved bytes after the tag are not authenticated, so they must be zero.
    if u32::from_le_bytes(array(head, 0)) != BATCH_MAGIC || head[TAG_AT + TAG..] != [0; 16] {
        return Err(FormatError::Damaged);
    }

    let body_len = saturate::<usize>(u32::from_le_bytes(array(head, BODY_LEN_AT)));
    let end = BATCH_HEAD.checked_add(body_len).ok_or(FormatError::Damaged)?;
    let body = bytes.get(BATCH_HEAD..end).ok_or(FormatError::Damaged)?;

    let counter = u64::from_le_bytes(array(head, COUNTER_AT));
    let tag: [u8; TAG] = array(head, TAG_AT);
    // Nonce 0 belongs to the segment header.
    if counter == 0 {
        return Err(FormatError::Damaged);
    }

    let mut plaintext = Zeroizing::new(Vec::with_capacity(body_len + TAG));
    plaintext.extend_from_slice(body);
    plaintext.extend_from_slice(&tag);
    key.open(counter, &head[..TAG_AT], &mut plaintext).ok_or(FormatError::Damaged)?;
    plaintext.truncate(body_len);

    // The tag does not cover the padding, so check it separately.
    let length = end.next_multiple_of(BATCH_ALIGN);
    let padding = bytes.get(end..length.min(bytes.len())).unwrap_or_default();
    if padding != &[0; BATCH_ALIGN][..padding.len()] {
        return Err(FormatError::Damaged);
    }
    Ok(Batch { counter, previous_tag: array(head, PREVIOUS_TAG_AT), tag, body: plaintext, length })
}

impl SegmentKey {
    /// Builds the nonce for a counter. Nonces are never reused, because each counter is used once
    /// per segment and every restart opens a new segment.
    fn nonce(counter: u64) -> Nonce {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&counter.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    fn associated_data(&self, header: &[u8]) -> Aad<Vec<u8>> {
        Aad::from([header, &self.number.to_le_bytes()].concat())
    }

    fn seal(&self, counter: u64, header: &[u8], body: &mut [u8]) -> [u8; TAG] {
        let aad = self.associated_data(header);
        let tag = self.key.seal_in_place_separate_tag(Self::nonce(counter), aad, body);
        let tag = tag.expect("a batch is far below the cipher's limit");
        tag.as_ref().try_into().expect("the cipher's tag has 16 bytes")
    }

    /// Decrypts a buffer in place. The buffer contains the body, followed by its tag.
    fn open(&self, counter: u64, header: &[u8], body_and_tag: &mut [u8]) -> Option<()> {
        let aad = self.associated_data(header);
        self.key.open_in_place(Self::nonce(counter), aad, body_and_tag).ok().map(|_| ())
    }
}
