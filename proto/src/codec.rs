//! The gRPC codec, which has small buffers and a limit on decoded size. tonic's default buffers
//! start at 8 KiB in each direction, all of which `cofferd` would have to wipe after every call.

use prost::Message;
use prost::bytes::{Buf, Bytes};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::bound::{self, BoundError, Bounded};

/// The initial size of the send buffer. Most responses are just an index and a few IDs.
const SENT_BYTES: usize = 512;
/// The initial size of the receive buffer, which grows as needed. tonic reserves space for a whole
/// message in addition to the bytes already received, so this is twice the size of a typical secret
/// and its name.
const RECEIVED_BYTES: usize = 2_560;
/// The buffered size at which a message stream is flushed. This is the library's default.
const YIELD_BYTES: usize = 32 << 10;

/// A message that can be sent. Unlike `Message`, this trait can be encoded through `dyn`.
pub trait Encode: Send + Sync + 'static {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>);
}

impl<M: Message + 'static> Encode for M {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        self.encode(buffer).expect("the buffer grows as needed");
    }
}

/// A message of any type, which is dropped as soon as it has been encoded.
pub(crate) struct Outgoing(Box<dyn Encode>);

impl Outgoing {
    pub(crate) fn new(message: impl Encode) -> Self {
        Self(Box::new(message))
    }
}

/// A message that can be received.
pub trait Decode: Message + Bounded + Default + 'static {}

impl<M: Message + Bounded + Default + 'static> Decode for M {}

/// Decodes a message, unless it would exceed its memory limit.
pub(crate) fn decode<M: Decode>(bytes: Bytes) -> Result<M, Status> {
    bound::check_memory_limit::<M>(&bytes, M::MEMORY_BYTES_MAX).map_err(to_status)?;
    M::decode(bytes).map_err(|error| Status::internal(error.to_string()))
}

fn to_status(error: BoundError) -> Status {
    match error {
        BoundError::TooLarge(_) => Status::out_of_range(error.to_string()),
        BoundError::Malformed | BoundError::Protobuf(_) => Status::internal(error.to_string()),
    }
}

/// A codec that passes each received message to this function.
pub(crate) struct MessageCodec<T>(pub(crate) fn(Bytes) -> Result<T, Status>);

/// The codec that leaves received messages undecoded, so that one copy of tonic's code serves every
/// type of message.
pub(crate) const UNDECODED: MessageCodec<Bytes> = MessageCodec(Ok);

impl<T: Send + 'static> Codec for MessageCodec<T> {
    type Encode = Outgoing;
    type Decode = T;
    type Encoder = MessageEncoder;
    type Decoder = Self;

    fn encoder(&mut self) -> MessageEncoder {
        MessageEncoder
    }

    fn decoder(&mut self) -> Self {
        Self(self.0)
    }
}

impl<T> Decoder for MessageCodec<T> {
    type Item = T;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<T>, Status> {
        // This splits the buffer without copying it.
        self.0(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(RECEIVED_BYTES, YIELD_BYTES)
    }
}

/// The encoder of every `MessageCodec`.
pub(crate) struct MessageEncoder;

impl Encoder for MessageEncoder {
    type Item = Outgoing;
    type Error = Status;

    fn encode(&mut self, message: Outgoing, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        message.0.encode_to(buffer);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(SENT_BYTES, YIELD_BYTES)
    }
}
