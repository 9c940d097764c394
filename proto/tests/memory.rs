//! Measures the resident memory used to decode a message. There is only one test, so that nothing
//! else allocates at the same time.

use std::fs;

use coffer_proto::bound::{BoundError, Bounded, STORED_MEMORY_BYTES_MAX, check_memory_limit};
use coffer_proto::{stored, v1};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

const MESSAGE_BYTES: usize = 4 << 20;
const PEAK_BYTES_MAX: usize = 64 << 20;

fn field(number: u32, bytes: &[u8]) -> Vec<u8> {
    let mut field = Vec::new();
    encode_key(number, WireType::LengthDelimited, &mut field);
    encode_varint(bytes.len() as u64, &mut field);
    field.extend_from_slice(bytes);
    field
}

fn kib(name: &str) -> usize {
    let status =
        fs::read_to_string("/proc/self/status").expect("/proc/self/status should be readable");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .expect("the status file should have this field");
    line.trim_matches(|c: char| !c.is_ascii_digit())
        .parse()
        .expect("the field should be a number of KiB")
}

/// Returns the peak resident memory during `run` in bytes, relative to the `baseline` baseline.
fn peak_memory(baseline: usize, run: impl FnOnce()) -> usize {
    // Reset the high-water mark.
    fs::write("/proc/self/clear_refs", "5").expect("a process can reset its own high-water mark");
    run();
    kib("VmHWM:").saturating_sub(baseline) << 10
}

/// A test case whose message wraps many copies of one element.
struct Row {
    name: &'static str,
    element: Vec<u8>,
    wrap: fn(Vec<u8>) -> Vec<u8>,
    bound: fn(&[u8]) -> Result<(), BoundError>,
    read: fn(&[u8]),
}

impl Row {
    fn new<M: Message + Bounded + Default>(
        name: &'static str,
        element: &[u8],
        wrap: fn(Vec<u8>) -> Vec<u8>,
    ) -> Self {
        let bound = |bytes: &[u8]| check_memory_limit::<M>(bytes, STORED_MEMORY_BYTES_MAX);
        let read =
            |bytes: &[u8]| drop(M::decode(bytes).expect("the message should be valid protobuf"));
        Self { name, element: element.to_vec(), wrap, bound, read }
    }

    fn message(&self, elements: usize) -> Vec<u8> {
        (self.wrap)(self.element.repeat(elements))
    }

    fn elements_max(&self) -> usize {
        MESSAGE_BYTES / self.element.len()
    }

    /// Finds the largest such message that is within the limit.
    fn largest(&self) -> Vec<u8> {
        let mut low = 0;
        let mut high = self.elements_max();
        assert!(matches!((self.bound)(&self.message(high)), Err(BoundError::TooLarge(_))));
        while high - low > 1 {
            let middle = low.midpoint(high);
            if (self.bound)(&self.message(middle)).is_ok() { low = middle } else { high = middle }
        }
        self.message(low)
    }
}

fn rows() -> Vec<Row> {
    use stored::{Entry, SnapshotRecord};
    let report = field(2, &field(3, &field(1, b"")));
    vec![
        Row::new::<Entry>("values", &field(2, b""), |elements| field(2, &field(11, &elements))),
        // A map allocates space for eleven entries when its first entry is inserted.
        Row::new::<Entry>("values with a label", &field(2, &field(3, b"")), |elements| {
            field(2, &field(11, &elements))
        }),
        Row::new::<Entry>("texts", &field(2, b"a"), |elements| field(2, &field(19, &elements))),
        Row::new::<Entry>("reports with one held version each", &report, |elements| {
            field(2, &field(16, &elements))
        }),
        Row::new::<Entry>("numbers", &[1], |elements| field(3, &field(1, &field(1, &elements)))),
        Row::new::<SnapshotRecord>("versions", &field(5, b""), |elements| field(4, &elements)),
        Row::new::<SnapshotRecord>("names in an outcome", &field(1, b""), |elements| {
            field(7, &field(2, &field(2, &elements)))
        }),
        Row::new::<v1::CreateSecretsRequest>("values in a request", &field(1, b""), |elements| {
            elements
        }),
        Row::new::<v1::RaftAppendRequest>("entries from a peer", &field(3, b""), |elements| {
            elements
        }),
    ]
}

// Covers case 52 in docs/attacks.md.
#[test]
fn decoding_stays_within_the_memory_limit() {
    let baseline = kib("VmRSS:");
    for row in rows() {
        let largest = row.largest();
        let used_bytes = peak_memory(baseline, || (row.read)(&largest));
        println!(
            "{}: a {} KiB message used {} MiB",
            row.name,
            largest.len() >> 10,
            used_bytes >> 20
        );
        assert!(used_bytes < PEAK_BYTES_MAX, "{}: {used_bytes} bytes", row.name);
    }
    // As a control, check that unbounded decoding does exceed the limit.
    for row in rows().iter().take(2) {
        let message = row.message(row.elements_max());
        let used_bytes = peak_memory(baseline, || (row.read)(&message));
        println!("{}: {} MiB without a bound", row.name, used_bytes >> 20);
        assert!(used_bytes > PEAK_BYTES_MAX, "{}: {used_bytes} bytes", row.name);
    }
}
