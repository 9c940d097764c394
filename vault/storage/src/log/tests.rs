//! Tests log recovery, truncation and validation on an in-memory directory.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;

use super::*;
use crate::dir::StoredFile;
use crate::disk_key::DiskKey;

type Bytes = Arc<Mutex<Vec<u8>>>;

/// An in-memory directory.
#[derive(Clone, Default)]
struct Memory(Arc<Mutex<BTreeMap<String, Bytes>>>);

struct MemoryFile(Bytes);

impl StoredFile for MemoryFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut file = self.0.lock();
        let start = usize::try_from(offset).unwrap();
        let end = start + bytes.len();
        if file.len() < end {
            file.resize(end, 0);
        }
        file[start..end].copy_from_slice(bytes);
        Ok(())
    }
    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
}

impl Memory {
    fn file(&self, name: &str) -> io::Result<Bytes> {
        self.0.lock().get(name).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    /// Returns an independent copy of the files.
    fn deep_copy(&self) -> Self {
        let files = self.0.lock();
        let copy = files
            .iter()
            .map(|(name, file)| (name.clone(), Arc::new(Mutex::new(file.lock().clone()))));
        Self(Arc::new(Mutex::new(copy.collect())))
    }
}

impl Dir for Memory {
    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.0.lock().keys().cloned().collect())
    }
    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        Ok(self.file(name)?.lock().clone())
    }
    fn create(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        let file = Bytes::default();
        assert!(self.0.lock().insert(name.into(), Arc::clone(&file)).is_none());
        Ok(Arc::new(MemoryFile(file)))
    }
    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut files = self.0.lock();
        let file = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.into(), file);
        Ok(())
    }
    fn remove(&self, name: &str) -> io::Result<()> {
        let removed = self.0.lock().remove(name);
        removed.map(|_| ()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }
    fn flush(&self) -> io::Result<()> {
        Ok(())
    }
    fn subdir(&self, _: &str) -> io::Result<Arc<dyn Dir>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    fn open(&self, name: &str) -> io::Result<Arc<dyn StoredFile>> {
        Ok(Arc::new(MemoryFile(self.file(name)?)))
    }
}

const OPTIONS: Options =
    Options { segment_bytes: 32 << 10, batch_bytes: 8 << 10, keep_bytes: usize::MAX };

fn key() -> LogKey {
    let disk_key = Arc::new(DiskKey::generate(|bytes| bytes.fill(1)).unwrap());
    LogKey { context: b"node".to_vec(), disk_key }
}

fn open_memory(dir: &Memory) -> Result<(Recovered, LogWriter), LogError> {
    let mut salt = u8::try_from(dir.names().unwrap().len()).unwrap();
    let entropy = move || {
        salt = salt.wrapping_add(101);
        [salt; 32]
    };
    let fault = |fault: Fault| panic!("{fault}");
    open(Arc::new(dir.clone()), key(), OPTIONS, Box::new(entropy), Box::new(fault))
}

fn recover_memory(dir: &Memory) -> Result<Recovered, LogError> {
    // Use a copy, because opening a log starts a new segment.
    open_memory(&dir.deep_copy()).map(|(recovered, _)| recovered)
}

fn write(writer: &LogWriter, records: Vec<Record>) {
    let (sender, receiver) = mpsc::channel();
    let submission =
        Submission { records, done: Some(Box::new(move |result| sender.send(result).unwrap())) };
    writer.submit(submission);
    receiver.recv().unwrap().unwrap();
}

fn entry(index: u64, size: usize) -> Record {
    Record::Entry(position_at(index), vec![u8::try_from(index % 256).unwrap(); size])
}

fn position_at(index: u64) -> Position {
    Position { term: 1, node: 1, index }
}

fn indexes(recovered: &Recovered) -> Vec<u64> {
    recovered.entries.iter().map(|(position, _)| position.index).collect()
}

/// Returns a one-segment log with three acknowledged batches and a seal.
fn small_log() -> Memory {
    let dir = Memory::default();
    let (_, writer) = open_memory(&dir).unwrap();
    write(&writer, vec![Record::Vote(Vote { term: 1, node: 1, committed: true })]);
    write(&writer, vec![entry(0, 10), entry(1, 10)]);
    write(&writer, vec![entry(2, 10), Record::Committed(position_at(1))]);
    dir
}

#[test]
fn segment_matches_golden_bytes() {
    let dir = Memory::default();
    let fault = Box::new(|fault: Fault| panic!("{fault}"));
    let opened = open(Arc::new(dir.clone()), key(), OPTIONS, Box::new(|| [7; 32]), fault);
    let (_, writer) = opened.unwrap();
    write(&writer, vec![Record::Vote(Vote { term: 1, node: 1, committed: true }), entry(0, 10)]);
    drop(writer);
    let bytes = dir.read("0000000000000001.seg").unwrap();
    // Compare four blocks: the header, the opening record, one batch, and the seal record written
    // at shutdown.
    coffer_testkit::assert_golden("log-segment", &bytes[..4096 * 4]);
}

#[test]
fn acknowledged_records_survive_restarts() {
    let dir = small_log();
    for _ in 0..3 {
        let (recovered, _writer) = open_memory(&dir).unwrap();
        assert_eq!(indexes(&recovered), [0, 1, 2]);
        assert_eq!(recovered.vote, Some(Vote { term: 1, node: 1, committed: true }));
        assert_eq!(recovered.committed, Some(position_at(1)));
        assert_eq!(recovered.torn, None);
    }
}

#[test]
fn multi_segment_log_recovers_and_reuses_purged_segments() {
    let dir = Memory::default();
    let (_, writer) = open_memory(&dir).unwrap();
    for index in 0..100 {
        write(&writer, vec![entry(index, 2000)]);
    }
    let before = recover_memory(&dir).unwrap();
    assert_eq!(indexes(&before), (0..100).collect::<Vec<_>>());
    write(&writer, vec![Record::Purge(position_at(89))]);
    write(&writer, vec![entry(100, 10)]);
    drop(writer);
    let after = recover_memory(&dir).unwrap();
    assert_eq!(indexes(&after), (90..=100).collect::<Vec<_>>());
    assert_eq!(after.purged, Some(position_at(89)));
    let names = dir.names().unwrap();
    assert!(names.len() < 8, "{names:?}");
    assert!(names.iter().any(|name| name.starts_with("spare.")), "{names:?}");
}

#[test]
fn uncached_entries_are_read_from_disk() {
    let dir = Memory::default();
    let (_, writer) = open_memory(&dir).unwrap();
    for index in 0..60 {
        write(&writer, vec![entry(index, 2000)]);
    }
    write(&writer, vec![Record::Truncate(Some(49)), entry(50, 7), entry(51, 8)]);
    write(&writer, vec![Record::Purge(position_at(29))]);
    drop(writer);
    let options = Options { keep_bytes: 0, ..OPTIONS };
    let fault = Box::new(|fault: Fault| panic!("{fault}"));
    let location = Arc::new(dir);
    let (recovered, writer) =
        open(location, key(), options, Box::new(|| [201; 32]), fault).unwrap();
    assert_eq!((recovered.first, indexes(&recovered)), (Some(30), vec![51]));
    write(&writer, vec![entry(52, 9)]);
    let entries = writer.reader().read(30..100, usize::MAX).unwrap();
    let sizes: Vec<_> =
        entries.iter().map(|(position, bytes)| (position.index, bytes.len())).collect();
    let old = (30..50).map(|index| (index, 2000));
    assert_eq!(sizes, old.chain([(50, 7), (51, 8), (52, 9)]).collect::<Vec<_>>());
    let limited = writer.reader().read(30..100, 5000).unwrap();
    assert_eq!(limited.len(), 2, "the read stops at the size limit");
    assert!(writer.reader().index_before_tail(8 << 10).is_some_and(|index| index > 40));
}

#[test]
fn truncated_entries_are_not_recovered() {
    let dir = small_log();
    let (_, writer) = open_memory(&dir).unwrap();
    write(&writer, vec![Record::Truncate(Some(0)), entry(1, 30)]);
    drop(writer);
    let recovered = recover_memory(&dir).unwrap();
    assert_eq!(indexes(&recovered), [0, 1]);
    assert_eq!(recovered.entries[1].1.len(), 30);
}

#[test]
fn torn_last_batch_is_discarded_and_reported() {
    let dir = small_log();
    {
        let (_, writer) = open_memory(&dir).unwrap();
        write(&writer, vec![entry(3, 100)]);
        drop(writer);
    }
    let name = "0000000000000002.seg";
    // The batches are the opening record, entry 3 and a seal record. Remove the seal and corrupt
    // the entry, so that it looks like a torn write.
    let file = dir.file(name).unwrap();
    file.lock()[4096 * 3..4096 * 4].fill(0);
    file.lock()[4096 * 2 + 80] ^= 1;
    let recovered = recover_memory(&dir).unwrap();
    assert_eq!(indexes(&recovered), [0, 1, 2]);
    assert_eq!(recovered.torn, Some(TornTail { file: name.into(), offset: 4096 * 2 }));
}

#[test]
fn restart_without_writes_adds_no_segment() {
    let dir = small_log();
    let segment_names = |dir: &Memory| {
        let names = dir.names().unwrap().into_iter();
        names
            .filter(|name| {
                std::path::Path::new(name).extension().is_some_and(|extension| extension == "seg")
            })
            .collect::<Vec<_>>()
    };
    for _ in 0..5 {
        let (recovered, _writer) = open_memory(&dir).unwrap();
        assert_eq!(indexes(&recovered), [0, 1, 2]);
        assert_eq!(segment_names(&dir).len(), 2, "the current segment and the previous one");
    }
    for index in 3..6 {
        let (_, writer) = open_memory(&dir).unwrap();
        write(&writer, vec![entry(index, 10)]);
    }
    assert_eq!(segment_names(&dir).len(), 4);
    assert_eq!(indexes(&recover_memory(&dir).unwrap()), (0..6).collect::<Vec<_>>());
}

#[test]
fn size_limit_determines_entries_to_purge() {
    let dir = small_log();
    for index in 3..6 {
        let (_, writer) = open_memory(&dir).unwrap();
        write(&writer, vec![entry(index, 10)]);
    }
    let (_, writer) = open_memory(&dir).unwrap();
    write(&writer, vec![entry(6, 10)]);
    // The newest segment counts at its full size. Each segment from an earlier run takes four
    // blocks: the header, the opening record, one entry and a seal record.
    let full_size = OPTIONS.segment_bytes;
    let run_size = 4 * 4096;
    let last_beyond = |bytes| writer.reader().purge_index_for_size(bytes);
    assert_eq!(last_beyond(full_size + 5 * run_size), None);
    assert_eq!(last_beyond(full_size + 3 * run_size), Some(2));
    assert_eq!(last_beyond(full_size + 2 * run_size), Some(3));
    assert_eq!(last_beyond(full_size), Some(5));
    assert_eq!(last_beyond(0), None, "the current segment is always kept");
    write(&writer, vec![Record::Purge(position_at(3))]);
    // Write another entry to wait for the purge, because files are only released after the purge is
    // acknowledged.
    write(&writer, vec![entry(7, 10)]);
    assert_eq!(last_beyond(full_size + 2 * run_size), None);
}

#[test]
fn rekeyed_log_opens_without_the_old_disk_key() {
    let dir = Memory::default();
    let key = key();
    let disk_key = Arc::clone(&key.disk_key);
    let open_log = |dir: Memory, key| {
        let fault = |fault: Fault| panic!("{fault}");
        let entropy = Box::new(coffer_os::entropy::random::<32>);
        open(Arc::new(dir), key, OPTIONS, entropy, Box::new(fault))
    };
    let (_, writer) = open_log(dir.clone(), key).unwrap();
    write(&writer, vec![entry(0, 10)]);
    let fill = |bytes: &mut [u8]| bytes.fill(2);
    disk_key.apply(disk_key.prepare_change(None, Some(&fill), &mut || [3; 24]).unwrap());
    writer.renewal().request();
    for record in [entry(1, 10), Record::Purge(position_at(0)), entry(2, 10)] {
        write(&writer, vec![record]);
    }
    disk_key.apply(disk_key.prepare_removal_before(1, &mut || [4; 24]).unwrap());
    let disk_key = Arc::new(DiskKey::parse(&disk_key.to_file(&mut || [5; 24])).unwrap());
    let key = LogKey { context: b"node".to_vec(), disk_key };
    assert_eq!(indexes(&open_log(dir.deep_copy(), key).unwrap().0), [1, 2]);
}
