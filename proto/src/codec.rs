//! The gRPC codec, which wraps prost's with smaller buffers and a limit on decoded size. The
//! default buffers start at 8 KiB in each direction, all of which `cofferd` would have to wipe
//! after every call.

use std::marker::PhantomData;

use prost::Message;
use prost::bytes::Buf;
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic_prost::{ProstCodec, ProstDecoder};

use crate::bound::{self, BoundError, Bounded};

/// The initial size of the send buffer. Most responses are just an index and a few IDs.
const SENT_BYTES: usize = 512;
/// The initial size of the receive buffer, which grows as needed. tonic reserves space for a whole
/// message in addition to the bytes already received, so this is twice the size of a typical secret
/// and its name.
const RECEIVED_BYTES: usize = 2_560;
/// The buffered size at which a message stream is flushed. This is the library's default.
const YIELD_BYTES: usize = 32 << 10;

/// The codec for a gRPC call.
pub struct MessageCodec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for MessageCodec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> Codec for MessageCodec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Bounded + Default + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = <ProstCodec<T, U> as Codec>::Encoder;
    type Decoder = BoundedDecoder<U>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<T, U>::raw_encoder(BufferSettings::new(SENT_BYTES, YIELD_BYTES))
    }

    fn decoder(&mut self) -> Self::Decoder {
        let settings = BufferSettings::new(RECEIVED_BYTES, YIELD_BYTES);
        BoundedDecoder(ProstCodec::<T, U>::raw_decoder(settings))
    }
}

/// A decoder that enforces the message's memory limit.
pub struct BoundedDecoder<U>(ProstDecoder<U>);

impl<U> Default for BoundedDecoder<U> {
    fn default() -> Self {
        Self(ProstDecoder::default())
    }
}

impl<U: Message + Bounded + Default> Decoder for BoundedDecoder<U> {
    type Item = U;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<U>, Status> {
        if buffer.chunk().len() < buffer.remaining() {
            return Err(Status::internal("the message buffer is not contiguous"));
        }
        bound::bound::<U>(buffer.chunk(), U::MEMORY_BYTES_MAX).map_err(|error| match error {
            BoundError::TooLarge(_) => Status::out_of_range(error.to_string()),
            BoundError::Malformed | BoundError::Protobuf(_) => Status::internal(error.to_string()),
        })?;
        self.0.decode(buffer)
    }

    fn buffer_settings(&self) -> BufferSettings {
        self.0.buffer_settings()
    }
}
