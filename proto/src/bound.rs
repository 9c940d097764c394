//! Limits the memory that a message may use once decoded.
//!
//! A 4 MiB message can hold two million empty elements, each of which decodes to a struct of
//! hundreds of bytes. The elements are therefore counted before prost allocates any. String and
//! byte contents are not counted, since they cannot exceed the size of the message.

use prost::bytes::Buf;
use prost::{DecodeError, Message};

// The wire types of Protocol Buffers.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const GROUP_START: u64 = 3;
const GROUP_END: u64 = 4;
const FIXED_32: u64 = 5;

/// The memory limit for an API message.
pub const MESSAGE_MEMORY_BYTES_MAX: usize = 40 << 20;
/// The memory limit for stored messages and messages between managers. It is higher than the API
/// limit, because a request is stored and forwarded with an ID and encryption overhead added to
/// each object, and must always remain decodable.
pub const STORED_MEMORY_BYTES_MAX: usize = 56 << 20;
/// Messages up to this size cannot exceed either limit, regardless of their contents.
const SMALL_BYTES: usize = 16 << 10;
/// The maximum allocator overhead per allocation.
const BLOCK_BYTES: usize = 32;
/// The worst-case capacity per list element. The first element allocates room for four, and a
/// growing list briefly holds both its old buffer and one twice as large.
const LIST_CAPACITY: usize = 4;
/// The worst-case capacity per map entry. The first entry allocates room for eleven, and later
/// leaves may be only half full.
const MAP_CAPACITY: usize = 3;
const MAP_CAPACITY_FIRST: usize = 12;

/// A message's memory layout, consisting of its struct size and the fields that allocate.
#[derive(Debug)]
pub struct Shape {
    pub(crate) bytes: usize,
    pub(crate) fields: &'static [(u32, Kind)],
}

/// The kind of a field, which determines its memory cost.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    /// A message stored inline in its parent's struct.
    One(&'static Shape),
    /// A list of messages.
    List(&'static Shape),
    /// A map, encoded as a list of key-value messages.
    Map(&'static Shape),
    /// A string or bytes field.
    Text,
    /// A repeated string or bytes field.
    Texts,
    /// A list of numbers, packed or not.
    Numbers,
}

/// A message with a known shape. All generated messages implement this.
pub trait Bounded {
    const SHAPE: &'static Shape;
    /// The memory limit when this message arrives over a connection.
    const MEMORY_BYTES_MAX: usize;
}

/// An error from decoding a message within a memory limit.
#[derive(Debug)]
pub enum BoundError {
    /// The decoded message would exceed this many bytes.
    TooLarge(usize),
    /// The bytes are not valid protobuf.
    Malformed,
    /// The bytes do not match the expected message type.
    Protobuf(DecodeError),
}

impl std::fmt::Display for BoundError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::TooLarge(max_bytes) => {
                let max_mib = max_bytes >> 20;
                write!(
                    f,
                    "the message has too many elements and would use more than {max_mib} MiB: split it into smaller ones"
                )
            }
            Self::Malformed => f.write_str("the message is not valid protobuf"),
            Self::Protobuf(_) => f.write_str("the message does not match the expected type"),
        }
    }
}

impl std::error::Error for BoundError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::TooLarge(_) | Self::Malformed => None,
            Self::Protobuf(error) => Some(error),
        }
    }
}

/// Decodes a stored message from a contiguous buffer, within `STORED_MEMORY_BYTES_MAX`. If the
/// input is a shared buffer, `Bytes` fields share it instead of copying.
pub fn decode_stored<M: Message + Bounded + Default>(bytes: impl Buf) -> Result<M, BoundError> {
    if bytes.chunk().len() < bytes.remaining() {
        return Err(BoundError::Malformed);
    }
    check_memory_limit::<M>(bytes.chunk(), STORED_MEMORY_BYTES_MAX)?;
    M::decode(bytes).map_err(BoundError::Protobuf)
}

/// Rejects a message that would use more than `max_bytes`, not counting string and byte contents.
/// The estimate is never too low.
pub fn check_memory_limit<M: Bounded>(bytes: &[u8], max_bytes: usize) -> Result<(), BoundError> {
    if bytes.len() <= SMALL_BYTES {
        return Ok(());
    }
    let mut budget = MemoryBudget(max_bytes.saturating_sub(M::SHAPE.bytes));
    budget.charge_message(M::SHAPE, bytes).map_err(|error| match error {
        BudgetError::Full => BoundError::TooLarge(max_bytes),
        BudgetError::Malformed => BoundError::Malformed,
    })
}

/// The remaining memory budget for a message.
struct MemoryBudget(usize);

enum BudgetError {
    Full,
    Malformed,
}

impl MemoryBudget {
    fn charge(&mut self, bytes: usize) -> Result<(), BudgetError> {
        self.0 = self.0.checked_sub(bytes).ok_or(BudgetError::Full)?;
        Ok(())
    }

    /// Charges for everything that decoding the fields in `rest` would allocate.
    fn charge_message(&mut self, shape: &Shape, mut rest: &[u8]) -> Result<(), BudgetError> {
        // A map's first entry costs more than later ones, so track which fields have occurred, with
        // one bit for each of the first 64. Any later field always counts as a first occurrence.
        let mut seen_fields = 0_u64;
        while !rest.is_empty() {
            // A key holds the field number above a three-bit wire type.
            let key = read_varint(&mut rest)?;
            let number = u32::try_from(key >> 3).map_err(|_| BudgetError::Malformed)?;
            let index = shape.fields.iter().position(|(candidate, _)| *candidate == number);
            let kind = index.map(|index| shape.fields[index].1);

            match key & 7 {
                VARINT => _ = read_varint(&mut rest)?,
                FIXED_64 => _ = take_bytes(&mut rest, 8)?,
                FIXED_32 => _ = take_bytes(&mut rest, 4)?,
                LENGTH_DELIMITED => {
                    let length = read_varint(&mut rest)?;
                    let length = usize::try_from(length).map_err(|_| BudgetError::Malformed)?;
                    let bytes = take_bytes(&mut rest, length)?;

                    // The shape lists only the fields that allocate.
                    let Some((index, kind)) = index.zip(kind) else { continue };
                    let bit = if index < 64 { 1 << index } else { 0 };
                    let is_first = seen_fields & bit == 0;
                    seen_fields |= bit;
                    self.charge_field(kind, is_first, bytes)?;
                    continue;
                }
                // prost skips the fields of a group. This estimate counts them as fields of the
                // enclosing message.
                GROUP_START | GROUP_END => continue,
                _ => return Err(BudgetError::Malformed),
            }

            // A scalar allocates only as an element of an unpacked list.
            if let Some(Kind::Numbers) = kind {
                self.charge(LIST_CAPACITY * size_of::<u64>())?;
            }
        }
        Ok(())
    }

    /// Charges for a length-delimited field. `is_first` is set for its first occurrence in a
    /// message, which affects only the cost of a map entry.
    fn charge_field(
        &mut self,
        kind: Kind,
        is_first: bool,
        bytes: &[u8],
    ) -> Result<(), BudgetError> {
        match kind {
            Kind::One(shape) => self.charge_message(shape, bytes),
            Kind::List(shape) => {
                self.charge(LIST_CAPACITY * shape.bytes + BLOCK_BYTES)?;
                self.charge_message(shape, bytes)
            }
            Kind::Map(shape) => {
                let capacity = if is_first { MAP_CAPACITY_FIRST } else { MAP_CAPACITY };
                self.charge(capacity * shape.bytes + BLOCK_BYTES)?;
                self.charge_message(shape, bytes)
            }
            Kind::Text => self.charge_text(bytes),
            Kind::Texts => {
                self.charge(LIST_CAPACITY * size_of::<String>())?;
                self.charge_text(bytes)
            }
            Kind::Numbers => {
                // Packed varints grow to eight bytes each. Fixed-width numbers keep their size.
                // Only the last byte of a varint has its high bit clear.
                let varint_count = bytes.iter().filter(|byte| **byte < 0x80).count();
                let decoded_bytes = size_of::<u64>().saturating_mul(varint_count).max(bytes.len());
                self.charge(LIST_CAPACITY * decoded_bytes)
            }
        }
    }

    fn charge_text(&mut self, bytes: &[u8]) -> Result<(), BudgetError> {
        if bytes.is_empty() { Ok(()) } else { self.charge(BLOCK_BYTES) }
    }
}

fn read_varint(rest: &mut &[u8]) -> Result<u64, BudgetError> {
    let mut value = 0_u64;
    for shift in (0..64).step_by(7) {
        let (byte, remaining) = rest.split_first().ok_or(BudgetError::Malformed)?;
        *rest = remaining;
        value |= u64::from(byte & 0x7f) << shift;
        if *byte < 0x80 {
            return Ok(value);
        }
    }
    Err(BudgetError::Malformed)
}

fn take_bytes<'a>(rest: &mut &'a [u8], length: usize) -> Result<&'a [u8], BudgetError> {
    let (bytes, remaining) = rest.split_at_checked(length).ok_or(BudgetError::Malformed)?;
    *rest = remaining;
    Ok(bytes)
}

#[rustfmt::skip]
mod shapes {
    use super::{Bounded, Kind, MESSAGE_MEMORY_BYTES_MAX, STORED_MEMORY_BYTES_MAX, Shape};

    include!("generated/shapes.rs");
}

#[cfg(test)]
mod tests;
