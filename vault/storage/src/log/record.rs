//! The plaintext records inside a batch. Each is `kind u8 | length u32 | body`, little-endian.

/// An entry's position: its index, and the term and node ID of the leader that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    pub term: u64,
    pub node: u64,
    pub index: u64,
}

/// This node's Raft vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    pub node: u64,
    pub committed: bool,
}

/// A log record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// The next entry.
    Entry(Position, Vec<u8>),
    /// A new vote, which replaces this node's previous one.
    Vote(Vote),
    /// Discards the entries after this index, or all entries if it is `None`.
    Truncate(Option<u64>),
    /// Entries up to this one are no longer needed.
    Purge(Position),
    /// Entries up to this one are known to be committed.
    Committed(Position),
    /// The first record of each segment. It identifies the last batch of the previous segment, and
    /// stores the log's state at that point.
    Open(OpeningRecord),
    /// Confirms that the previous batch is complete. It is written when the log is idle, is not
    /// flushed, and is overwritten by the next batch.
    Seal,
}

/// The contents of a segment's first record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpeningRecord {
    /// The previous segment's number, or 0 if there is none.
    pub previous: u64,
    /// The counter of the previous segment's last batch, not counting seal records.
    pub previous_counter: u64,
    /// The authentication tag of the previous segment's last batch.
    pub previous_tag: [u8; 16],
    pub vote: Option<Vote>,
    pub purged: Option<Position>,
    pub committed: Option<Position>,
    /// Index of the last entry before this segment.
    pub last: Option<u64>,
}

const ENTRY: u8 = 1;
const VOTE: u8 = 2;
const TRUNCATE: u8 = 3;
const PURGE: u8 = 4;
const COMMITTED: u8 = 5;
const OPEN: u8 = 6;
const SEAL: u8 = 7;

/// The size of a record header.
pub(super) const HEAD_BYTES: usize = 5;

/// Appends a record's bytes.
pub(super) fn encode(record: &Record, out: &mut Vec<u8>) {
    // Reserve the header, and fill it in once the length is known.
    let start = out.len();
    out.extend_from_slice(&[0; HEAD_BYTES]);
    let kind = match record {
        Record::Entry(position, payload) => {
            put_position(*position, out);
            out.extend_from_slice(payload);
            ENTRY
        }
        Record::Vote(vote) => {
            put_vote(*vote, out);
            VOTE
        }
        Record::Truncate(after) => {
            put_option(*after, put_number, out);
            TRUNCATE
        }
        Record::Purge(position) => {
            put_position(*position, out);
            PURGE
        }
        Record::Committed(position) => {
            put_position(*position, out);
            COMMITTED
        }
        Record::Open(opening) => {
            put_number(opening.previous, out);
            put_number(opening.previous_counter, out);
            out.extend_from_slice(&opening.previous_tag);
            put_option(opening.vote, put_vote, out);
            put_option(opening.purged, put_position, out);
            put_option(opening.committed, put_position, out);
            put_option(opening.last, put_number, out);
            OPEN
        }
        Record::Seal => SEAL,
    };

    let length = u32::try_from(out.len() - start - HEAD_BYTES).expect("a record is below 4 GiB");
    out[start] = kind;
    out[start + 1..start + HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
}

fn put_position(position: Position, out: &mut Vec<u8>) {
    put_number(position.term, out);
    put_number(position.node, out);
    put_number(position.index, out);
}

fn put_number(number: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(&number.to_le_bytes());
}

fn put_vote(vote: Vote, out: &mut Vec<u8>) {
    out.extend_from_slice(&vote.term.to_le_bytes());
    out.extend_from_slice(&vote.node.to_le_bytes());
    out.push(u8::from(vote.committed));
}

fn put_option<T>(value: Option<T>, put: impl Fn(T, &mut Vec<u8>), out: &mut Vec<u8>) {
    out.push(u8::from(value.is_some()));
    if let Some(value) = value {
        put(value, out);
    }
}

/// Decodes the records in a batch. Returns `None` if the bytes are malformed.
pub(super) fn decode(mut bytes: &[u8]) -> Option<Vec<Record>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let (head, rest) = bytes.split_first_chunk::<HEAD_BYTES>()?;
        let length = u32::from_le_bytes([head[1], head[2], head[3], head[4]]);
        let (body, rest) = rest.split_at_checked(usize::try_from(length).ok()?)?;
        records.push(decode_one(head[0], body)?);
        bytes = rest;
    }
    Some(records)
}

/// Decodes the body of one record. Returns `None` if the kind is unknown, or if the body is
/// malformed or has trailing bytes.
fn decode_one(kind: u8, body: &[u8]) -> Option<Record> {
    let mut reader = Reader(body);
    let record = match kind {
        // The payload is the rest of the body.
        ENTRY => Record::Entry(reader.position()?, std::mem::take(&mut reader.0).to_vec()),
        VOTE => Record::Vote(reader.vote()?),
        TRUNCATE => Record::Truncate(reader.option(Reader::number)?),
        PURGE => Record::Purge(reader.position()?),
        COMMITTED => Record::Committed(reader.position()?),
        OPEN => Record::Open(OpeningRecord {
            previous: reader.number()?,
            previous_counter: reader.number()?,
            previous_tag: reader.bytes()?,
            vote: reader.option(Reader::vote)?,
            purged: reader.option(Reader::position)?,
            committed: reader.option(Reader::position)?,
            last: reader.option(Reader::number)?,
        }),
        SEAL => Record::Seal,
        _ => return None,
    };
    reader.0.is_empty().then_some(record)
}

/// An optional field, as distinct from the `Option` that signals a parse failure.
type Maybe<T> = Option<T>;

struct Reader<'a>(&'a [u8]);

impl Reader<'_> {
    fn bytes<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (bytes, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*bytes)
    }

    fn number(&mut self) -> Option<u64> {
        self.bytes().map(u64::from_le_bytes)
    }

    fn flag(&mut self) -> Option<bool> {
        match self.bytes::<1>()? {
            [0] => Some(false),
            [1] => Some(true),
            _ => None,
        }
    }

    fn position(&mut self) -> Option<Position> {
        Some(Position { term: self.number()?, node: self.number()?, index: self.number()? })
    }

    fn vote(&mut self) -> Option<Vote> {
        Some(Vote { term: self.number()?, node: self.number()?, committed: self.flag()? })
    }

    /// Reads a presence flag, followed by the value if the flag is set.
    fn option<T>(&mut self, read: impl Fn(&mut Self) -> Option<T>) -> Option<Maybe<T>> {
        if self.flag()? { read(self).map(Some) } else { Some(None) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all() -> Vec<Record> {
        let position = Position { term: 1, node: 2, index: 3 };
        let vote = Vote { term: 4, node: 5, committed: true };
        vec![
            Record::Entry(position, b"payload".to_vec()),
            Record::Vote(vote),
            Record::Truncate(None),
            Record::Truncate(Some(9)),
            Record::Purge(position),
            Record::Committed(position),
            Record::Open(OpeningRecord {
                previous: 6,
                previous_counter: 7,
                previous_tag: [8; 16],
                vote: Some(vote),
                purged: None,
                committed: Some(position),
                last: Some(11),
            }),
            Record::Seal,
        ]
    }

    #[test]
    fn records_round_trip() {
        let mut bytes = Vec::new();
        for record in all() {
            encode(&record, &mut bytes);
        }
        assert_eq!(decode(&bytes), Some(all()));
    }

    // Covers case 31 in docs/attacks.md.
    #[test]
    fn malformed_records_are_rejected() {
        for record in all() {
            let mut bytes = Vec::new();
            encode(&record, &mut bytes);
            for length in 1..bytes.len() {
                assert_eq!(decode(&bytes[..length]), None, "{record:?} truncated at {length}");
            }
        }
        for bytes in [&[99, 0, 0, 0, 0][..], &[1, 255, 255, 255, 255], &[7, 1, 0, 0, 0, 0]] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }
}
