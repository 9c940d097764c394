//! Wipes sensitive requests after they are encoded.
//!
//! It cannot wipe copies that the transport makes of the encoded bytes.

use std::borrow::Borrow;

use coffer_proto::codec::Encode;
use tonic::codec::EncodeBuf;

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

impl<M: Wipe> Borrow<M> for Wiped<M> {
    fn borrow(&self) -> &M {
        &self.0
    }
}

impl<M: Encode + Wipe> Encode for Wiped<M> {
    fn encode_to(&self, buffer: &mut EncodeBuf<'_>) {
        self.0.encode_to(buffer);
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
