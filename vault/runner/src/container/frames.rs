//! Decodes the engine's multiplexed container output. Each frame has an eight-byte header with the
//! stream number and the length.

use coffer_core::number::saturate;

const HEAD_BYTES: usize = 8;
/// The stream number of standard error.
const STDERR: u8 = 2;

/// An incremental frame decoder that accepts input split at any point.
#[derive(Default)]
pub(super) struct FrameDecoder {
    /// A partially received header.
    head: Vec<u8>,
    /// The bytes remaining in the current frame.
    left: usize,
    is_stderr: bool,
}

impl FrameDecoder {
    /// Creates a decoder for terminal output, which has no headers and is treated as one endless
    /// frame.
    pub(super) fn for_terminal() -> Self {
        Self { left: usize::MAX, ..Self::default() }
    }

    /// Returns the next chunk and whether it belongs to standard error, or `None` once all input is
    /// consumed.
    pub(super) fn next<'a>(&mut self, bytes: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
        while self.left == 0 {
            let (byte, rest) = bytes.split_first()?;
            *bytes = rest;
            self.head.push(*byte);
            if let [stream, _, _, _, length @ ..] = self.head.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                self.is_stderr = *stream == STDERR;
                self.left = saturate::<usize>(u32::from_be_bytes(length));
                self.head.clear();
            }
            debug_assert!(
                self.head.len() < HEAD_BYTES,
                "a complete header is consumed immediately"
            );
        }
        let (part, rest) = bytes.split_at(self.left.min(bytes.len()));
        (self.left, *bytes) = (self.left - part.len(), rest);
        Some((self.is_stderr, part)).filter(|(_, part)| !part.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes the input in chunks of `size` bytes, and returns standard output and standard error.
    fn decode_streams(input: &[u8], size: usize) -> [Vec<u8>; 2] {
        let mut frames = FrameDecoder::default();
        let mut streams = [Vec::new(), Vec::new()];
        for mut chunk in input.chunks(size) {
            while let Some((is_stderr, part)) = frames.next(&mut chunk) {
                streams[usize::from(is_stderr)].extend_from_slice(part);
            }
        }
        streams
    }

    #[test]
    fn streams_are_separated_for_any_chunk_size() {
        let frame = |stream: u8, text: &str| {
            let length = u32::try_from(text.len()).unwrap().to_be_bytes();
            [&[stream, 0, 0, 0][..], &length, text.as_bytes()].concat()
        };
        let input = [frame(1, "out"), frame(2, ""), frame(2, "errors"), frame(1, "more")].concat();
        for size in 1..=input.len() {
            assert_eq!(
                decode_streams(&input, size),
                [b"outmore".to_vec(), b"errors".to_vec()],
                "{size}"
            );
        }
    }
}
