//! A codec that wipes sensitive requests after encoding them.
//!
//! It cannot wipe copies that the transport makes of the encoded bytes.

use std::marker::PhantomData;

use coffer_proto::bound::Bounded;
use coffer_proto::codec::BoundedDecoder;
use prost::Message;
use tonic::Status;
use tonic::codec::{Codec, EncodeBuf, Encoder};

/// A message that can wipe its secret bytes.
pub(crate) trait Wipe {
    fn wipe(&mut self);
}

/// A request that is wiped on drop, whether or not it was sent.
pub(crate) struct Wiped<M: Wipe>(pub(crate) M);

impl<M: Wipe> Drop for Wiped<M> {
    fn drop(&mut self) {
        self.0.wipe();
    }
}

/// The codec for one call with a `Wiped` request.
pub(crate) struct WipingCodec<M, R>(PhantomData<(M, R)>);

impl<M, R> WipingCodec<M, R> {
    pub(crate) fn new() -> Self {
        Self(PhantomData)
    }
}

impl<M, R> Codec for WipingCodec<M, R>
where
    M: Message + Wipe + 'static,
    R: Message + Bounded + Default + 'static,
{
    type Encode = Wiped<M>;
    type Decode = R;
    type Encoder = WipingEncoder<M>;
    type Decoder = BoundedDecoder<R>;

    fn encoder(&mut self) -> Self::Encoder {
        WipingEncoder(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        BoundedDecoder::default()
    }
}

/// An encoder that wipes each message after encoding it.
pub(crate) struct WipingEncoder<M>(PhantomData<M>);

impl<M: Message + Wipe> Encoder for WipingEncoder<M> {
    type Item = Wiped<M>;
    type Error = Status;

    fn encode(&mut self, item: Wiped<M>, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.0
            .encode(buffer)
            .map_err(|_| Status::internal("the request is too large for the encoding buffer"))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    struct WipeCounter<'a>(&'a Cell<u32>);

    impl Wipe for WipeCounter<'_> {
        fn wipe(&mut self) {
            self.0.set(self.0.get() + 1);
        }
    }

    // Covers case 37 in docs/attacks.md.
    #[test]
    fn request_is_wiped_once_on_drop() {
        let wipes = Cell::new(0);
        let request = Wiped(WipeCounter(&wipes));
        assert_eq!(wipes.get(), 0);
        drop(request);
        assert_eq!(wipes.get(), 1);
    }
}
