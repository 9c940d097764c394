//! A size-limited buffer of a task's most recent output lines. Readers can take the tail or follow
//! from a position. This module does no I/O and reads no clock.

use std::collections::VecDeque;

use coffer_core::number::saturate;

/// The line that stands for those that are gone.
pub const GAP: &str = "[coffer: lines were dropped here]";

/// One of a task's two output streams.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    Stdout,
    Stderr,
}

/// The size limits of an output buffer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RingLimits {
    /// The maximum total size of the lines, including per-line overhead.
    pub bytes_max: usize,
    /// The maximum size of one line. Longer lines are split.
    pub line_bytes_max: usize,
}

/// One line without its newline, or a piece of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// A unique sequence number, counted from zero across both streams.
    pub position: u64,
    pub stream: Stream,
    /// The arrival time of the first byte, in nanoseconds since the Unix epoch.
    pub at_nanos: u64,
    pub bytes: Box<[u8]>,
    /// Whether the line continues in the next piece from the same stream.
    pub is_partial: bool,
}

/// The buffered output of one task. The positions in `lines` are consecutive and end just before
/// `next_position`.
#[derive(Debug)]
pub struct OutputRing {
    limits: RingLimits,
    /// The marker that takes the position, the time and the stream of the last dropped line.
    gap: Option<Line>,
    lines: VecDeque<Line>,
    kept_bytes: usize,
    next_position: u64,
    /// Lets the tests check that every byte is either kept or dropped.
    #[cfg(test)]
    dropped_bytes: usize,
    stdout: PendingLine,
    stderr: PendingLine,
}

/// An incomplete line that is waiting for its newline.
#[derive(Debug, Default)]
struct PendingLine {
    bytes: Vec<u8>,
    at_nanos: u64,
}

impl OutputRing {
    /// Creates an empty buffer. The line limit is capped at the buffer's size.
    pub fn new(limits: RingLimits) -> Self {
        let line_bytes_max = limits.line_bytes_max.min(limits.bytes_max).max(1);
        Self {
            limits: RingLimits { line_bytes_max, ..limits },
            gap: None,
            lines: VecDeque::new(),
            kept_bytes: 0,
            next_position: 0,
            #[cfg(test)]
            dropped_bytes: 0,
            stdout: PendingLine::default(),
            stderr: PendingLine::default(),
        }
    }

    /// Appends bytes read from a stream, which may be split at any point.
    pub fn push(&mut self, stream: Stream, at_nanos: u64, bytes: &[u8]) {
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            match part.split_last() {
                Some((b'\n', line)) => {
                    self.extend(stream, at_nanos, line);
                    self.finish_line(stream, at_nanos, false);
                }
                _ => self.extend(stream, at_nanos, part),
            }
        }
    }

    /// Marks the end of a stream, turning any unterminated text into a line.
    pub fn finish(&mut self, stream: Stream) {
        let at_nanos = self.pending(stream).at_nanos;
        if !self.pending(stream).bytes.is_empty() {
            self.finish_line(stream, at_nanos, false);
        }
    }

    /// Returns the last `count` lines, oldest first, as `since` does.
    pub fn tail(&self, count: usize) -> impl Iterator<Item = &Line> {
        self.since(self.next_position.saturating_sub(saturate::<u64>(count)))
    }

    /// Returns the lines from `position` onward, with one marker for those that have been dropped.
    pub fn since(&self, position: u64) -> impl Iterator<Item = &Line> {
        let first = self.next_position.saturating_sub(self.lines.len().try_into().unwrap_or(0));
        let skipped = saturate::<usize>(position.saturating_sub(first));
        let gap = self.gap.as_ref().filter(|gap| gap.position >= position);
        gap.into_iter().chain(self.lines.iter().skip(skipped))
    }

    /// Drops all lines.
    pub fn clear(&mut self) {
        while !self.lines.is_empty() {
            self.drop_oldest();
        }
        self.lines.shrink_to_fit();
    }

    /// Returns the position of the next line, from which a reader can follow the output.
    pub fn next_position(&self) -> u64 {
        self.next_position
    }

    /// Returns the memory used by the buffered lines.
    pub fn bytes(&self) -> usize {
        self.kept_bytes
    }

    fn pending(&mut self, stream: Stream) -> &mut PendingLine {
        match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        }
    }

    /// Appends to the incomplete line, emitting a partial line whenever it reaches the limit.
    fn extend(&mut self, stream: Stream, at_nanos: u64, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let capacity = self.limits.line_bytes_max - self.pending(stream).bytes.len();
            if capacity == 0 {
                self.finish_line(stream, at_nanos, true);
                continue;
            }
            let (chunk, rest) = bytes.split_at(capacity.min(bytes.len()));
            let pending = self.pending(stream);
            if pending.bytes.is_empty() {
                pending.at_nanos = at_nanos;
            }
            pending.bytes.extend_from_slice(chunk);
            bytes = rest;
        }
    }

    fn finish_line(&mut self, stream: Stream, at_nanos: u64, is_partial: bool) {
        let pending = std::mem::take(self.pending(stream));
        let at_nanos = if pending.bytes.is_empty() { at_nanos } else { pending.at_nanos };
        let position = self.next_position;
        self.next_position = position.saturating_add(1);
        let bytes = pending.bytes.into_boxed_slice();
        self.kept_bytes = self.kept_bytes.saturating_add(cost(&bytes));
        self.lines.push_back(Line { position, stream, at_nanos, bytes, is_partial });
        self.shrink();
    }

    fn shrink(&mut self) {
        // Always keep the newest line, even if it exceeds the limit by itself.
        while self.kept_bytes > self.limits.bytes_max && self.lines.len() > 1 {
            self.drop_oldest();
        }
    }

    fn drop_oldest(&mut self) {
        let Some(oldest) = self.lines.pop_front() else { return };
        self.kept_bytes = self.kept_bytes.saturating_sub(cost(&oldest.bytes));
        #[cfg(test)]
        {
            self.dropped_bytes += oldest.bytes.len();
        }

        let bytes = self.gap.take().map_or_else(|| GAP.as_bytes().into(), |gap| gap.bytes);
        self.gap = Some(Line { bytes, is_partial: false, ..oldest });
    }
}

/// Returns a line's size including overhead, because even empty lines use memory.
fn cost(bytes: &[u8]) -> usize {
    bytes.len().saturating_add(size_of::<Line>())
}

#[cfg(test)]
mod tests;
