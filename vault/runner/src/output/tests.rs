//! Tests the output buffer's size limit, line splitting, and reading after lines were dropped.

use super::*;

const COST: usize = size_of::<Line>();

fn ring(lines: usize, line_bytes_max: usize) -> OutputRing {
    OutputRing::new(RingLimits { bytes_max: lines * (COST + line_bytes_max), line_bytes_max })
}

fn texts<'a>(lines: impl Iterator<Item = &'a Line>) -> Vec<String> {
    lines.map(|line| String::from_utf8_lossy(&line.bytes).into_owned()).collect()
}

#[test]
fn lines_are_reassembled_across_reads() {
    let text = b"first\n\nthird\nrest";
    for size in 1..=text.len() {
        let mut ring = ring(10, 100);
        for (at_nanos, part) in (0..).zip(text.chunks(size)) {
            ring.push(Stream::Stdout, at_nanos, part);
        }
        assert_eq!(texts(ring.tail(9)), ["first", "", "third"], "{size}");
        ring.finish(Stream::Stdout);
        ring.finish(Stream::Stdout);
        assert_eq!(texts(ring.tail(9)), ["first", "", "third", "rest"], "{size}");
    }
}

#[test]
fn streams_do_not_mix() {
    let mut ring = ring(10, 100);
    ring.push(Stream::Stdout, 1, b"out");
    ring.push(Stream::Stderr, 2, b"err\n");
    ring.push(Stream::Stdout, 3, b"put\n");
    let lines: Vec<_> =
        ring.tail(9).map(|line| (line.position, line.stream, line.at_nanos)).collect();
    assert_eq!(lines, [(0, Stream::Stderr, 2), (1, Stream::Stdout, 1)]);
    assert_eq!(texts(ring.tail(9)), ["err", "output"]);
}

#[test]
fn long_line_is_split() {
    let mut ring = ring(10, 4);
    ring.push(Stream::Stdout, 1, b"abcdefgh\nijkl\nm\n");
    let lines: Vec<_> = ring.tail(9).map(|line| (line.bytes.to_vec(), line.is_partial)).collect();
    let expected = [("abcd", true), ("efgh", false), ("ijkl", false), ("m", false)];
    assert_eq!(lines, expected.map(|(text, is_partial)| (text.as_bytes().to_vec(), is_partial)));
}

#[test]
fn dropped_lines_leave_a_marker() {
    let mut ring = ring(3, 4);
    for text in ["aaaa\n", "bbbb\n", "cccc\n", "dddd\n", "eeee\n"] {
        ring.push(Stream::Stdout, 1, text.as_bytes());
    }
    assert_eq!(texts(ring.tail(9)), [GAP, "cccc", "dddd", "eeee"]);
    assert_eq!(texts(ring.tail(3)), ["cccc", "dddd", "eeee"]);
    assert_eq!(texts(ring.tail(1)), ["eeee"]);
    assert_eq!(texts(ring.tail(0)), Vec::<String>::new());
    assert_eq!((ring.dropped_bytes, ring.next_position()), (8, 5));
}

#[test]
fn reader_resumes_from_its_position() {
    let mut ring = ring(3, 4);
    ring.push(Stream::Stdout, 1, b"a\nb\n");
    let position = ring.next_position();
    assert_eq!(texts(ring.since(position)), Vec::<String>::new());
    ring.push(Stream::Stdout, 1, b"c\n");
    assert_eq!(texts(ring.since(position)), ["c"]);
    assert_eq!(texts(ring.since(0)), ["a", "b", "c"]);
    ring.push(Stream::Stdout, 1, b"d\ne\nf\n");
    assert_eq!(texts(ring.since(position)), [GAP, "d", "e", "f"]);
    assert_eq!(texts(ring.since(position + 1)), ["d", "e", "f"]);
    assert_eq!(texts(ring.since(u64::MAX)), Vec::<String>::new());
}

#[test]
fn output_floods_stay_within_the_limit() {
    let bytes_max = 4096;
    let floods = [(vec![b'\n'; 9999], 0), (vec![b'x'; 99_999], 99_999), (b"text\n".to_vec(), 4)];
    for (flood, text_bytes) in floods {
        let mut ring = OutputRing::new(RingLimits { bytes_max, line_bytes_max: 100 });
        for _ in 0..100 {
            ring.push(Stream::Stderr, 1, &flood);
        }
        let kept_bytes: usize = ring.lines.iter().map(|line| cost(&line.bytes)).sum();
        let pending_bytes = ring.stderr.bytes.len();
        assert!(kept_bytes <= bytes_max && pending_bytes <= 100);
        let line_bytes: usize = ring.lines.iter().map(|line| line.bytes.len()).sum();
        let total = line_bytes + pending_bytes + ring.dropped_bytes;
        assert_eq!(total, 100 * text_bytes);
    }
}

#[test]
fn zero_limit_still_keeps_the_last_piece() {
    let mut ring = OutputRing::new(RingLimits { bytes_max: 0, line_bytes_max: 0 });
    ring.push(Stream::Stdout, 1, b"abc\n");
    assert_eq!(texts(ring.tail(9)), [GAP, "c"]);
    assert_eq!(ring.dropped_bytes, 2);
}
