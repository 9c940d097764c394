//! Keeps each task's recent output in a bounded ring buffer, and streams it to readers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use coffer_core::id::TaskId;
use coffer_core::number::saturate;
use coffer_os::clock;
use coffer_runner::output::{Line, OutputRing, RingLimits, Stream};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

/// The number of bytes of output kept per task, which is enough for a few thousand lines.
pub(super) const RING_BYTES: usize = 256 << 10;
const LIMITS: RingLimits = RingLimits { bytes_max: RING_BYTES, line_bytes_max: LINE_KIB_MAX << 10 };
/// The maximum line length, in KiB. Longer lines are split.
pub const LINE_KIB_MAX: usize = 16;

/// One line of a task's output.
#[derive(Clone, Debug)]
pub struct LogLine {
    pub task: TaskId,
    pub stream: Stream,
    pub at_nanos: u64,
    pub bytes: Box<[u8]>,
}

/// How often a reader that follows the logs checks whether the tasks can still produce output.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The tasks whose lines are requested.
pub struct TaskSelection {
    pub tasks: Vec<TaskId>,
    /// Whether the tasks may still produce output.
    pub has_more: bool,
}

/// The range of lines to read from each task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Range {
    /// The number of most recent lines, or `None` for all retained lines.
    pub tail: Option<u32>,
    /// The earliest time to include, in nanoseconds since the Unix epoch.
    pub since: u64,
    /// Whether to keep streaming new output.
    pub follow: bool,
}

/// The output of this node's tasks. Clones share the same buffers.
#[derive(Clone, Default)]
pub struct Logs {
    rings: Arc<Mutex<BTreeMap<TaskId, OutputRing>>>,
    /// Finished tasks, ordered by the size of their output.
    ended: Arc<Mutex<BTreeSet<(usize, TaskId)>>>,
    /// A change counter that wakes the readers that are following the logs.
    changes: Arc<watch::Sender<u64>>,
}

impl Logs {
    /// Appends a task's output.
    pub(super) fn push(&self, task: TaskId, stream: Stream, bytes: &[u8]) {
        let now = clock::now().nanos();
        self.rings
            .lock()
            .entry(task)
            .or_insert_with(|| OutputRing::new(LIMITS))
            .push(stream, now, bytes);
        self.changes.send_modify(|count| *count += 1);
    }

    /// Marks a task's stream as closed. Its last line may lack a newline.
    pub(super) fn finish(&self, task: TaskId, stream: Stream) {
        if let Some(ring) = self.rings.lock().get_mut(&task) {
            ring.finish(stream);
        }
        self.changes.send_modify(|count| *count += 1);
    }

    /// Marks a task as finished. Drops the largest outputs of finished tasks until their total is
    /// within `bytes_max`.
    pub(super) fn end(&self, task: TaskId, bytes_max: usize) {
        let mut rings = self.rings.lock();
        let mut ended = self.ended.lock();
        ended.extend(rings.get(&task).map(|ring| (ring.bytes(), task)));
        let mut total: usize = ended.iter().map(|(bytes, _)| bytes).sum();
        while total > bytes_max
            && let Some((bytes, largest)) = ended.pop_last()
        {
            rings.entry(largest).and_modify(OutputRing::clear);
            total -= bytes;
        }
    }

    /// Drops the output of every task for which `is_kept` returns `false`.
    pub(super) fn retain(&self, is_kept: impl Fn(TaskId) -> bool) {
        self.rings.lock().retain(|task, _| is_kept(*task));
        self.ended.lock().retain(|(_, task)| is_kept(*task));
    }

    /// Returns the positions of a task's last `count` retained lines.
    fn last(&self, task: TaskId, count: usize) -> Positions {
        let rings = self.rings.lock();
        let Some(ring) = rings.get(&task) else { return 0..0 };
        let end = ring.next_position();
        ring.tail(count).next().map_or(end, |line| line.position)..end
    }

    /// Finds the first retained line in `positions` that was written at or after `since`.
    fn next(&self, task: TaskId, positions: Positions, since: u64) -> Option<NextLine> {
        let rings = self.rings.lock();
        let mut lines = rings.get(&task)?.since(positions.start);
        let line = lines.find(|line| line.at_nanos >= since)?;
        let is_in_range = line.position < positions.end;
        is_in_range.then_some(((line.at_nanos, task), line.position..positions.end))
    }

    /// Returns the line at `position`, or the marker for the gap if that one was dropped.
    fn line(&self, task: TaskId, position: u64) -> Option<(LogLine, u64)> {
        let rings = self.rings.lock();
        let line = rings.get(&task)?.since(position).next()?;
        Some((to_log_line(task, line), line.position))
    }
}

/// A range of line positions in a task's ring buffer.
type Positions = std::ops::Range<u64>;
/// The time of a task's next line, and the positions still to be sent, starting with that line.
type NextLine = ((u64, TaskId), Positions);

impl Logs {
    /// Sends the tasks' output, oldest first. When following, continues until the receiver is
    /// dropped or no more output can arrive. `select_tasks` is called before each round of reading,
    /// because tasks may start or end in the meantime.
    pub async fn stream_lines(
        &self,
        range: Range,
        select_tasks: impl Fn() -> TaskSelection,
        lines: mpsc::Sender<LogLine>,
    ) {
        let tail = range.tail.map_or(usize::MAX, saturate::<usize>);
        let mut changes = self.changes.subscribe();
        // The position in each task's output at which the previous round ended.
        let mut cursors = BTreeMap::new();

        loop {
            // Do this before reading, so that any later output causes another round.
            changes.borrow_and_update();
            let TaskSelection { tasks, has_more } = select_tasks();

            // Each task's next line is keyed by its time, which merges the tasks' output in order.
            let mut pending = BTreeMap::new();
            for task in tasks {
                // A task's first round starts at its tail. Later rounds continue from its cursor.
                let last_lines = self.last(task, tail);
                let start = cursors.insert(task, last_lines.end).unwrap_or(last_lines.start);
                pending.extend(self.next(task, start..last_lines.end, range.since));
            }

            let is_reader_gone = send_lines(self, pending, range.since, &lines).await.is_none();
            if is_reader_gone || !has_more || !range.follow {
                return;
            }

            tokio::select! {
                changed = changes.changed() => if changed.is_err() { return },
                () = lines.closed() => return,
                // Check regularly whether the tasks can still produce output.
                () = sleep(POLL_INTERVAL) => {}
            }
        }
    }
}

/// Sends lines one at a time, so that unsent lines stay only in the ring buffers. Returns `None` if
/// the receiver was dropped.
async fn send_lines(
    logs: &Logs,
    mut pending: BTreeMap<(u64, TaskId), Positions>,
    since: u64,
    lines: &mpsc::Sender<LogLine>,
) -> Option<()> {
    while let Some(((_, task), positions)) = pending.pop_first() {
        // Reserve space before copying the line, because the reader may be slow.
        let permit = lines.reserve().await.ok()?;
        let Some((line, position)) = logs.line(task, positions.start) else { continue };
        permit.send(line);
        pending.extend(logs.next(task, position.saturating_add(1)..positions.end, since));
    }
    Some(())
}

fn to_log_line(task: TaskId, line: &Line) -> LogLine {
    LogLine { task, stream: line.stream, at_nanos: line.at_nanos, bytes: line.bytes.clone() }
}

#[cfg(test)]
mod tests {
    use coffer_runner::output::GAP;

    use super::*;

    fn task(n: u8) -> TaskId {
        TaskId::from_entropy([n; 17])
    }

    fn write(logs: &Logs, n: u8, timestamp: u64, text: &str) {
        let mut rings = logs.rings.lock();
        let ring = rings.entry(task(n)).or_insert_with(|| OutputRing::new(LIMITS));
        ring.push(Stream::Stdout, timestamp, format!("{text}\n").as_bytes());
    }

    async fn all(mut receiver: mpsc::Receiver<LogLine>) -> Vec<String> {
        let mut lines = Vec::new();
        while let Some(line) = receiver.recv().await {
            lines.push(String::from_utf8(line.bytes.into()).unwrap());
        }
        lines
    }

    async fn sent(logs: &Logs, tail: Option<u32>, since: u64) -> Vec<String> {
        let (sender, receiver) = mpsc::channel(100);
        let selection =
            || TaskSelection { tasks: vec![task(1), task(2), task(3)], has_more: false };
        logs.stream_lines(Range { tail, since, follow: false }, selection, sender).await;
        all(receiver).await
    }

    #[tokio::test]
    async fn lines_from_several_tasks_are_merged_by_time() {
        let logs = Logs::default();
        for (n, timestamp, text) in
            [(1, 1, "a"), (2, 2, "b"), (2, 3, "c"), (1, 4, "d"), (2, 5, "e")]
        {
            write(&logs, n, timestamp, text);
        }
        for (tail, since, expected) in [
            (None, 0, &["a", "b", "c", "d", "e"][..]),
            (None, 3, &["c", "d", "e"]),
            (Some(1), 0, &["d", "e"]),
            (Some(2), 2, &["c", "d", "e"]),
            (Some(0), 0, &[]),
        ] {
            assert_eq!(sent(&logs, tail, since).await, expected, "{tail:?} {since}");
        }
    }

    #[tokio::test]
    async fn largest_output_of_finished_tasks_is_dropped_first() {
        let logs = Logs::default();
        for (n, text) in [(1, "short"), (2, &"long".repeat(1_000)), (3, "later")] {
            write(&logs, n, n.into(), text);
            logs.end(task(n), 1_000);
        }
        assert_eq!(sent(&logs, None, 0).await, ["short", GAP, "later"]);
    }

    #[tokio::test]
    async fn follower_that_falls_behind_gets_a_marker() {
        let logs = Logs::default();
        write(&logs, 1, 1, "first");
        let (sender, mut receiver) = mpsc::channel(1);
        let selection = || TaskSelection { tasks: vec![task(1)], has_more: true };
        let streaming =
            logs.stream_lines(Range { tail: None, since: 0, follow: true }, selection, sender);

        let reading = async {
            let first = receiver.recv().await.unwrap();
            logs.push(task(1), Stream::Stdout, "flood\n".repeat(RING_BYTES).as_bytes());
            let next = [receiver.recv().await.unwrap(), receiver.recv().await.unwrap()];
            drop(receiver);
            [first.bytes, next[0].bytes.clone(), next[1].bytes.clone()]
        };
        let ((), lines) = tokio::join!(streaming, reading);
        assert_eq!(
            lines.map(|line| String::from_utf8(line.into()).unwrap()),
            ["first", GAP, "flood"]
        );
    }

    // Covers case 50 in docs/attacks.md.
    #[tokio::test]
    async fn unread_lines_stay_only_in_the_ring() {
        let logs = Logs::default();
        write(&logs, 1, 1, "first");
        write(&logs, 1, 2, "second");
        let (sender, receiver) = mpsc::channel(1);
        let selection = || TaskSelection { tasks: vec![task(1)], has_more: false };
        let streaming =
            logs.stream_lines(Range { tail: None, since: 0, follow: false }, selection, sender);
        let reading = async {
            tokio::task::yield_now().await;
            // Clearing the ring drops the lines that the reader has not received.
            logs.retain(|_| false);
            all(receiver).await
        };
        let ((), lines) = tokio::join!(streaming, reading);
        assert_eq!(lines, ["first"]);
    }
}
