//! What a container writes, as the engine tells it: pieces of two streams, each behind eight bytes that say which and how
//! long.

const HEAD_BYTES: usize = 8;
/// The number of standard error.
const STDERR: u8 = 2;

/// Takes the pieces apart, however they were cut on the way.
#[derive(Default)]
pub(super) struct Frames {
    /// The beginning of a head that is not complete.
    head: Vec<u8>,
    /// What is still to come of the piece that has begun.
    left: usize,
    is_stderr: bool,
}

impl Frames {
    /// A terminal's output has no heads: it is one piece without an end.
    pub(super) fn of_terminal() -> Self {
        Self { left: usize::MAX, ..Self::default() }
    }

    /// The next part of one stream, and whether that is standard error; none once all bytes are taken.
    pub(super) fn next<'a>(&mut self, bytes: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
        while self.left == 0 {
            let (byte, rest) = bytes.split_first()?;
            *bytes = rest;
            self.head.push(*byte);
            if let [stream, _, _, _, length @ ..] = self.head.as_slice()
                && let Ok(length) = <[u8; 4]>::try_from(length)
            {
                self.is_stderr = *stream == STDERR;
                self.left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                self.head.clear();
            }
            debug_assert!(self.head.len() < HEAD_BYTES, "a head is taken once it is complete");
        }
        let (part, rest) = bytes.split_at(self.left.min(bytes.len()));
        (self.left, *bytes) = (self.left - part.len(), rest);
        Some((self.is_stderr, part)).filter(|(_, part)| !part.is_empty())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Standard output and standard error, if all of it comes in pieces of this size.
    fn streams(all: &[u8], size: usize) -> [Vec<u8>; 2] {
        let (mut frames, mut streams) = (Frames::default(), [Vec::new(), Vec::new()]);
        for mut chunk in all.chunks(size) {
            while let Some((is_stderr, part)) = frames.next(&mut chunk) {
                streams[usize::from(is_stderr)].extend_from_slice(part);
            }
        }
        streams
    }

    #[test]
    fn two_streams_are_told_apart_wherever_they_are_cut() {
        let piece = |stream: u8, text: &str| {
            let length = u32::try_from(text.len()).unwrap().to_be_bytes();
            [&[stream, 0, 0, 0][..], &length, text.as_bytes()].concat()
        };
        let all = [piece(1, "out"), piece(2, ""), piece(2, "errors"), piece(1, "more")].concat();
        for size in 1..=all.len() {
            assert_eq!(streams(&all, size), [b"outmore".to_vec(), b"errors".to_vec()], "{size}");
        }
    }
}
