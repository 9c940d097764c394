//! Tests for recording opens and reading them back.

use super::*;
use crate::Filter;
use crate::tests::all_pages;

pub(super) fn open_details(pid: u32, program: &str) -> OpenDetails {
    OpenDetails {
        task: TaskId::from_entropy([1; 17]),
        service: Some(ServiceId::from_entropy([2; 17])),
        object: "an-object".to_owned(),
        version: 3,
        pid,
        uid: 1000,
        program: program.to_owned(),
        is_refused: false,
        reader: String::new(),
        gap: String::new(),
    }
}

fn record(pid: u32) -> (Timestamp, OpenDetails, u64) {
    (Timestamp::from_nanos(5), open_details(pid, "/bin/\"x\"\n"), 7)
}

fn read_all_pages(directory: &Path, filter: &Filter, is_backwards: bool) -> Vec<OpenLogEntry> {
    all_pages(is_backwards, |span| page(directory, filter, span).unwrap())
}

#[test]
fn paging_covers_all_files_in_both_directions() {
    let dir = coffer_testkit::temp_dir();
    let object = ObjectId::from_entropy([9; 17]);
    let mut written = Vec::new();
    for age in [2, 1, 0] {
        let mut files = Files::open(dir.path()).unwrap();
        let matching_open =
            |pid| OpenDetails { object: object.to_string(), ..open_details(pid, "/bin/cat") };
        let opens = (0..60).map(|pid| {
            if pid % 3 == 0 { (record(pid).0, matching_open(pid), 1) } else { record(pid) }
        });
        written.extend(files.write(opens).into_iter().filter(|entry| entry.details.pid % 3 == 0));
        let older = [(1, 2), (0, 1)].into_iter().filter(|_| age > 0);
        older.for_each(|(from, to)| {
            drop(std::fs::rename(files::path(dir.path(), from), files::path(dir.path(), to)));
        });
    }
    let filter = Filter { objects: vec![object], ..Filter::default() };
    assert_eq!((read_all_pages(dir.path(), &filter, false), written.len()), (written.clone(), 60));
    written.reverse();
    assert_eq!(read_all_pages(dir.path(), &filter, true), written);
    let unknown_caller = Filter { who: vec!["nobody".into()], ..filter };
    assert_eq!(read_all_pages(dir.path(), &unknown_caller, false), []);
}

#[test]
fn order_and_numbering_survive_reopening() {
    let dir = coffer_testkit::temp_dir();
    let mut written = Vec::new();
    for round in 0..3 {
        let mut files = Files::open(dir.path()).unwrap();
        assert_eq!(read_all_pages(dir.path(), &Filter::default(), false), written, "{round}");
        written.extend(files.write([record(1), record(round + 2)].into_iter()));
    }
    assert_eq!(written.iter().map(|entry| entry.number).collect::<Vec<_>>(), [1, 2, 3, 4, 5, 6]);
    assert_eq!(verify(dir.path(), &|| true), Ok((1, 6)));
    assert!(verify(dir.path(), &|| false).is_err(), "verification stops when canceled");
}

// Covers case 56 in docs/attacks.md.
#[test]
fn tampering_breaks_the_chain_but_torn_writes_do_not() {
    let dir = coffer_testkit::temp_dir();
    let path = dir.path().join("opens.jsonl");
    let mut files = Files::open(dir.path()).unwrap();
    files.write((1..5).map(record));
    drop(files);
    let original = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<&str> = original.lines().collect();
    for (changed, is_valid) in [
        (original.replacen("\"PID\":2", "\"PID\":9", 1), false),
        ([lines[0], lines[2], lines[3]].join("\n"), false),
        ([lines[1], lines[0], lines[2], lines[3]].join("\n"), false),
        (original.trim_end_matches(['"', '}', '\n']).to_owned(), true),
    ] {
        std::fs::write(&path, &changed).unwrap();
        assert_eq!(verify(dir.path(), &|| true).is_ok(), is_valid, "{changed}");
    }
    // The log continues after a line that was truncated by a crash.
    let mut files = Files::open(dir.path()).unwrap();
    assert_eq!(files.write([record(9)].into_iter())[0].number, 4);
    assert_eq!(verify(dir.path(), &|| true), Ok((1, 4)));
}

// Covers case 55 in docs/attacks.md.
#[test]
fn opens_from_many_processes_use_bounded_memory() {
    let mut buffer = OpenBuffer::default();
    for pid in 1..=40_000 {
        buffer.count(Timestamp::default(), open_details(pid, "/bin/cat"), 1);
    }
    for number in 0..20_000 {
        buffer.count(Timestamp::default(), open_details(1_000_000, &format!("/tmp/{number}")), 1);
    }
    for uid in 0..20_000 {
        buffer.count(
            Timestamp::default(),
            OpenDetails { uid, ..open_details(1_000_000, "/bin/cat") },
            1,
        );
    }
    assert!(buffer.counted.len() <= 2 * TASK_LINES + 2, "{}", buffer.counted.len());
    let other = OpenDetails { task: TaskId::from_entropy([3; 17]), ..open_details(7, "/bin/cat") };
    buffer.count(Timestamp::default(), other.clone(), 1);
    assert!(buffer.counted.contains_key(&other), "another task's open is not aggregated");
    assert_eq!(buffer.counted.values().map(|(_, times)| times).sum::<u64>(), 80_001);
}

// Covers case 55 in docs/attacks.md.
#[test]
fn sustained_opens_do_not_evict_other_records() {
    let mut buffer = OpenBuffer::default();
    let mut lines = 0;
    let mut times = 0;
    let mut written_at = 0;
    for secs in 0..10_000_u64 {
        let timestamp = Timestamp::from_nanos(secs * 1_000_000_000);
        // The service's tasks are short-lived and keep being replaced.
        let task = TaskId::from_entropy([u8::try_from(secs / 100).unwrap(); 17]);
        for pid in 1..=70 {
            buffer.count(
                timestamp,
                OpenDetails { task, ..open_details(pid, &format!("/tmp/{pid}")) },
                1,
            );
        }
        buffer.is_ending = secs == 9_999;
        let records = buffer.take_ready(secs);
        written_at = if records.is_empty() { written_at } else { secs };
        assert!(secs < written_at + 20, "counts are written promptly");
        lines += records.len();
        times += records.iter().map(|(_, (_, times))| times).sum::<u64>();
    }
    assert!(lines < 2_010, "{lines}");
    assert_eq!(times, 700_000, "every open is counted");
}

#[test]
fn first_open_of_secret_is_logged_promptly_despite_flood() {
    let mut buffer = OpenBuffer::default();
    for pid in 1..2_000 {
        buffer.count(Timestamp::default(), open_details(pid, "/bin/cat"), 1);
        buffer.take_ready(0);
    }
    let first_open = OpenDetails { object: "prize".to_owned(), ..open_details(1, "/bin/cat") };
    buffer.count(Timestamp::default(), first_open.clone(), 1);
    assert_eq!(buffer.take_ready(0), [(first_open, (Timestamp::default(), 1))]);
}

// Covers case 55 in docs/attacks.md.
#[test]
fn long_program_path_is_truncated() {
    let long = "/\u{1}\u{1f600}".repeat(1_000);
    let short = sanitize_program_path(&long);
    assert!(short.starts_with("/?\u{1f600}/?") && short.len() <= PROGRAM_BYTES_MAX, "{short}");
    assert_eq!(sanitize_program_path("/usr/bin/psql"), "/usr/bin/psql");
}

#[test]
fn record_delay_stays_bounded_under_frequent_rotation() {
    const SECS: u64 = 50_000;
    let mut buffer = OpenBuffer::default();
    let mut lines = 0;
    let mut written = 0;
    for secs in 1..=SECS {
        let timestamp = Timestamp::from_nanos(secs * 1_000_000_000);
        for pid in [1, 2] {
            buffer.count(
                timestamp,
                OpenDetails { version: secs, ..open_details(pid, "/bin/cat") },
                1,
            );
        }
        let records = buffer.take_ready(secs);
        lines += records.len();
        written += records.iter().map(|(_, (_, times))| times).sum::<u64>();
        assert!(written / 2 + 90 > secs, "only {written} opens are written after {secs} s");
    }
    assert!(lines < 15_100, "{lines}");
}

#[test]
fn first_opens_are_logged_promptly_after_many_rotations() {
    let mut buffer = OpenBuffer::default();
    for version in 1..=10_000 {
        let secs = version * 180;
        let timestamp = Timestamp::from_nanos(secs * 1_000_000_000);
        let open_by = |pid| OpenDetails { version, ..open_details(pid, "/bin/cat") };
        // Opens of another secret use up the rate limit.
        for pid in 1..=20 {
            buffer.count(
                timestamp,
                OpenDetails { object: "other".into(), ..open_details(pid, "/bin/cat") },
                1,
            );
        }
        buffer.count(timestamp, open_by(1), 1);
        assert!(
            buffer.take_ready(secs).contains(&(open_by(1), (timestamp, 1))),
            "version {version}"
        );
    }
}
