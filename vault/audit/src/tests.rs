//! Tests of the audit log in a real directory: reading records back, retention and tamper
//! detection.

mod sinks;

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use coffer_core::access::Call;
use coffer_core::audit::attribution::Attribution;
use coffer_core::id::ObjectId;
use coffer_core::state::command::Actor;
use coffer_core::time::Timestamp;
use coffer_os::clock;
use coffer_storage::dir::RealDir;
use coffer_storage::disk_key::DiskKey;
use coffer_testkit::TestDir;

use super::*;

fn open(dir: &TestDir) -> Audit {
    open_at(dir.path(), Settings::default()).unwrap()
}

fn key() -> LogKey {
    let disk_key = Arc::new(DiskKey::generate(|bytes| bytes.fill(1)).unwrap());
    LogKey { context: b"audit".to_vec(), disk_key }
}

fn open_at(path: &Path, settings: Settings) -> Result<Audit, LogError> {
    let dir = Arc::new(RealDir::open(path).unwrap());
    Audit::open(dir.into(), &key(), settings, |fault| panic!("{fault}"))
}

fn record(call: Call, index: u64) -> Record {
    let actor = Actor { pid: 1, call: call.number(), ..Actor::CLUSTER };
    Record { index, ..Record::new(clock::now(), actor, None) }
}

fn change(index: u64) -> Record {
    record(Call::SecretsCreate, index)
}

fn listing() -> RecordedCall {
    RecordedCall { record: record(Call::SecretsList, 0), key: None }
}

/// Returns records of about 25 kB each.
fn large(call: Call, indexes: std::ops::RangeInclusive<u64>) -> Vec<Record> {
    indexes
        .map(|index| Record { touched: vec![ObjectId::MIN; 1_000], ..record(call, index) })
        .collect()
}

/// Reads all records, in small pages.
pub(crate) fn all_pages<T>(is_backwards: bool, read_page: impl Fn(Span) -> Page<T>) -> Vec<T> {
    let mut records = Vec::new();
    let mut from = if is_backwards { u64::MAX } else { 0 };
    loop {
        let mut page = read_page(Span { from, is_backwards, limit: 7 });
        records.append(&mut page.records);
        if page.is_at_end() {
            return records;
        }
        from = page.next;
    }
}

fn query_records(audit: &Audit, log: Log, filter: &Filter, is_backwards: bool) -> Vec<Record> {
    audit.flush().unwrap();
    all_pages(is_backwards, |span| audit.chain(log).unwrap().page(filter, span).unwrap())
}

fn stored_records(audit: &Audit, log: Log) -> Vec<Record> {
    query_records(audit, log, &Filter::default(), false)
}

/// Returns the records of every log, one log after another.
fn all_records(audit: &Audit) -> Vec<Record> {
    Log::ALL.into_iter().flat_map(|log| stored_records(audit, log)).collect()
}

#[test]
fn replayed_entry_is_recorded_once() {
    let dir = coffer_testkit::temp_dir();
    let entry =
        |index| record(if index % 2 == 0 { Call::SecretsRead } else { Call::SecretsCreate }, index);
    for last in [2, 3, 4] {
        open(&dir).record_applied((1..=last).map(entry).collect());
    }
    let actual: Vec<_> = all_records(&open(&dir))
        .iter()
        .map(|record| (record.log(), record.number, record.index))
        .collect();
    assert_eq!(
        actual,
        [(Log::Changes, 1, 1), (Log::Changes, 2, 3), (Log::Reads, 1, 2), (Log::Reads, 2, 4)]
    );
}

// Covers case 55 in docs/attacks.md.
#[test]
fn rejected_change_is_truncated_and_logged_as_a_call() {
    let dir = coffer_testkit::temp_dir();
    let audit = open(&dir);
    let touched = vec![ObjectId::MIN; 1_001];
    for (index, outcome) in [(1, 0), (2, 9)] {
        audit.record_applied(vec![Record { touched: touched.clone(), outcome, ..change(index) }]);
    }
    let actual: Vec<_> =
        all_records(&audit).iter().map(|record| (record.log(), record.touched.len())).collect();
    assert_eq!(actual, [(Log::Changes, 1_000), (Log::Changes, 1), (Log::Calls, 10)]);
}

// Covers case 55 in docs/attacks.md.
#[test]
fn rejected_changes_are_aggregated_and_counted_once() {
    let dir = coffer_testkit::temp_dir();
    let operator_record = |index| {
        let actor = Actor { uid: 1000, caller: Some(Caller::Operator), ..change(index).actor };
        Record { actor, outcome: if index <= 900 { 6 } else { 0 }, ..change(index) }
    };
    let audit = open(&dir);
    audit.record_applied((1..=1_000).map(operator_record).collect());
    let before = all_records(&audit);
    assert!(before.len() < 150, "{} records", before.len());
    assert_eq!(
        stored_records(&audit, Log::Changes).len(),
        100,
        "successful changes are recorded individually"
    );
    assert_eq!(before.iter().map(|record| record.times).sum::<u32>(), 1_000);
    drop(audit);
    let audit = open(&dir);
    audit.record_applied((1..=1_000).map(operator_record).collect());
    assert_eq!(all_records(&audit), before, "a replay after a crash adds no records");
}

#[test]
fn rejected_changes_are_aggregated_by_identity_across_sessions() {
    let refused = |index: u64| {
        let mut record = Record { outcome: 6, ..change(index) };
        record.actor.key =
            Some(coffer_pki::public::KeyDigest::from_bytes([index.to_le_bytes()[0]; 32]));
        "eve".clone_into(&mut record.attribution.identity);
        record
    };
    let dir = coffer_testkit::temp_dir();
    let audit = open(&dir);
    audit.record_applied((1..=1_000).map(refused).collect());
    assert!(all_records(&audit).len() < 150);
}

#[test]
fn identical_calls_are_merged_even_for_root() {
    let dir = coffer_testkit::temp_dir();
    let audit = open(&dir);
    let refused = || RecordedCall { record: Record { outcome: 5, ..listing().record }, key: None };
    audit.0.as_ref().unwrap().push((0..1_000).flat_map(|_| [listing(), refused()]));
    let actual: Vec<_> =
        all_records(&audit).iter().map(|record| (record.outcome, record.times)).collect();
    assert_eq!(actual, [(0, 1_000), (5, 1_000)]);
}

#[test]
fn filters_work_in_both_directions_and_after_restart() {
    let dir = coffer_testkit::temp_dir();
    let now = clock::now();
    let object = |number: u64| ObjectId::parse(&format!("{number:025}")).unwrap();
    let numbered = |index: u64| {
        let attribution =
            Attribution { identity: format!("user-{}", index % 7), ..Attribution::default() };
        Record {
            at: now.plus(index),
            touched: vec![object(index % 999)],
            attribution,
            ..change(index)
        }
    };
    let mut audit = open(&dir);
    audit.record_applied((1..=3_000).map(numbered).collect());
    let object_filter = Filter { objects: vec![object(5)], ..Filter::default() };
    for _ in 0..2 {
        for (filter, expected) in [
            (object_filter.clone(), vec![5, 1_004, 2_003]),
            (
                Filter { who: vec!["user-5".into(), "user-1".into()], ..object_filter.clone() },
                vec![5, 2_003],
            ),
            (Filter { calls: vec![Call::SecretsRemove.number()], ..object_filter.clone() }, vec![]),
            (
                Filter { since: now.plus(250), until: Some(now.plus(270)), ..Filter::default() },
                (250..=270).collect(),
            ),
        ] {
            let numbers = |is_backwards| {
                query_records(&audit, Log::Changes, &filter, is_backwards)
                    .into_iter()
                    .map(|record| record.number)
            };
            assert_eq!(numbers(false).collect::<Vec<_>>(), expected, "{filter:?}");
            assert_eq!(numbers(true).rev().collect::<Vec<_>>(), expected, "{filter:?}");
        }
        drop(audit);
        audit = open(&dir);
    }
}

#[test]
fn query_skips_record_ranges_that_cannot_match() {
    let dir = coffer_testkit::temp_dir();
    let audit = open(&dir);
    audit.record_applied(
        (1..=20_000)
            .map(change)
            .chain([Record { touched: vec![ObjectId::MIN], ..change(20_001) }])
            .collect(),
    );
    audit.flush().unwrap();
    let filter = Filter { objects: vec![ObjectId::MIN], ..Filter::default() };
    // A single page could not reach this record if it had to scan all the earlier ones.
    let page = audit
        .chain(Log::Changes)
        .unwrap()
        .page(&filter, Span { from: 0, is_backwards: false, limit: 9 });
    assert_eq!(page.unwrap().records.len(), 1);
}

// Covers case 55 in docs/attacks.md.
#[test]
fn read_flood_keeps_change_records_and_evictions_are_logged() {
    let dir = coffer_testkit::temp_dir();
    let audit =
        open_at(dir.path(), Settings { max_bytes: 4 << 20, ..Settings::default() }).unwrap();
    audit.record_applied(vec![change(1)]);
    audit.record_applied(large(Call::SecretsRead, 2..=250));
    let changes = stored_records(&audit, Log::Changes);
    let first = stored_records(&audit, Log::Reads)[0].number;
    assert_eq!(changes[0].index, 1);
    assert_eq!(
        changes[1].attribution.detail,
        format!("dropped records 1 to {} of reads: more than 4 MiB", first - 1)
    );
}

fn attributed_to(identity: &str, mut records: Vec<Record>) -> Vec<Record> {
    for record in &mut records {
        identity.clone_into(&mut record.attribution.identity);
    }
    records
}

#[test]
fn flood_cannot_evict_records_of_other_identities() {
    for (log, call) in [(Log::Reads, Call::SecretsRead), (Log::Changes, Call::SecretsRotate)] {
        let dir = coffer_testkit::temp_dir();
        let mut audit = Audit::none();
        // Each round overflows the log. The callers' shares must survive the restarts.
        for first in [1, 301, 601] {
            drop(audit);
            let settings = Settings { max_bytes: 4 << 20, ..Settings::default() };
            audit = open_at(dir.path(), settings).unwrap();
            audit.record_applied(attributed_to("alice", vec![record(call, first)]));
            audit.record_applied(attributed_to("mallory", large(call, first + 1..=first + 299)));
            audit.flush().unwrap();
        }
        let rescued_indexes = |identity: &str| {
            let filter = Filter { who: vec![identity.to_owned()], ..Filter::default() };
            let rescued = audit.rescued(log).unwrap();
            let records = all_pages(false, |span| rescued.page(&filter, span).unwrap());
            records.into_iter().map(|record| record.index).collect::<Vec<_>>()
        };
        assert_eq!(rescued_indexes("alice"), [1, 301, 601]);
        // A share is 2 MiB. Changes are all kept, and at most 4 MiB are still in the main log.
        let expected = if log == Log::Changes { 730..897 } else { 80..90 };
        let count = rescued_indexes("mallory").len();
        assert!(expected.contains(&count), "{count}");
        let records = all_pages(false, |span| {
            audit.rescued(log).unwrap().page(&Filter::default(), span).unwrap()
        });
        assert!(!records.iter().any(Record::is_drop_notice));
    }
}

#[test]
fn individually_rescued_records_are_charged_for_padding() {
    let dir = coffer_testkit::temp_dir();
    let home = audit_directory(&dir);
    let writer = home.open(Log::Changes, &mut |_| {}).unwrap();
    writer.append(
        &attributed_to("mallory", (1..=600).map(change).collect()).iter().collect::<Vec<_>>(),
    );
    let mut rescue = rescue::RescueLog::open(&home, Log::Reads, 0, &mut |_| {}).unwrap();
    (1..=600).for_each(|number| rescue.save(&writer.chain, number..=number).unwrap());
    // A caller's share of this log is 2 MiB, and each write uses a 4 KiB block.
    assert!((400..=512).contains(&rescue.writer.chain.last()), "{}", rescue.writer.chain.last());
}

fn audit_directory(dir: &TestDir) -> AuditDirectory {
    let location = Arc::new(RealDir::open(dir.path()).unwrap()).into();
    AuditDirectory {
        location,
        key: key(),
        fault: |fault| panic!("{fault}"),
        pulses: Default::default(),
    }
}

#[test]
fn records_queued_during_background_load_are_written_once() {
    let dir = coffer_testkit::temp_dir();
    open(&dir).record_applied(vec![change(1)]);
    let home = audit_directory(&dir);
    assert!(!home.is_large().unwrap());
    (0..50).for_each(|n| std::fs::write(dir.path().join(format!("reads/{n}")), "").unwrap());
    assert!(home.is_large().unwrap());
    let (release, gate) = std::sync::mpsc::channel::<()>();
    let mode = LoadMode::Background { before_load: Box::new(move || _ = gate.recv()) };
    let audit = Audit::start(home, Settings::default(), mode).unwrap();
    audit.record_applied(vec![change(1), change(2)]);
    assert_eq!(audit.oldest_disk_key(), Some(0), "no key may be destroyed yet");
    drop(release);
    assert_eq!(
        stored_records(&audit, Log::Changes).iter().map(|record| record.index).collect::<Vec<_>>(),
        [1, 2]
    );
}

#[test]
fn expired_records_are_dropped_except_the_newest() {
    let dir = coffer_testkit::temp_dir();
    let aged = |(index, days): (u64, u64)| {
        let timestamp =
            Timestamp::from_nanos(clock::now().nanos() - days * DAY_SECS * 1_000_000_000);
        Record { at: timestamp, ..change(index) }
    };
    open(&dir).record_applied((1..).zip([400, 400, 367, 364, 0]).map(aged).collect());
    let audit = open(&dir);
    assert_eq!(stored_records(&audit, Log::Changes).len(), 5, "the local clock expires nothing");
    audit.set_trusted_time(clock::now());
    drop(audit);
    let changes = stored_records(&open(&dir), Log::Changes);
    assert_eq!(changes.iter().map(|record| record.index).collect::<Vec<_>>(), [3, 4, 5, 0]);
    assert_eq!(
        changes[3].attribution.detail,
        "dropped records 1 to 2 of changes: older than 365 days"
    );
}

// Covers cases 27, 55 in docs/attacks.md.
#[test]
fn an_edited_record_breaks_the_chain() {
    let dir = coffer_testkit::temp_dir();
    let audit = open(&dir);
    for index in 1..=3 {
        audit.record_applied(vec![change(index)]);
        audit.flush().unwrap();
    }
    let chain = audit.chain(Log::Changes).unwrap();
    chain.verify(&|| true).unwrap();
    assert!(
        matches!(chain.verify(&|| false), Err(LogError::Cancelled)),
        "verification stops when canceled"
    );
    drop(audit);
    // Reopen the log, so that the first run's records are no longer at its tail.
    drop(open(&dir));
    let path = dir.path().join("0000000000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 * 2 + 70] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let error = open_at(dir.path(), Settings::default()).err().unwrap();
    assert!(matches!(error, LogError::Damaged { offset: 8192, .. }), "{error}");
}

/// The test reruns itself in a child process, passing a directory in the environment. The child is
/// expected to exit the same way that the daemon would.
#[test]
fn process_exits_if_the_audit_writer_stops() {
    const FOLDER: &str = "AUDIT_THAT_HAS_ENDED";
    if let Some(path) = std::env::var_os(FOLDER) {
        let audit = open_at(path.as_ref(), Settings::default()).unwrap();
        audit.0.as_ref().unwrap().queue.request_shutdown();
        let start = Instant::now();
        while start.elapsed() < Duration::from_secs(30) {
            audit.record_call(listing());
        }
        return;
    }
    let dir = coffer_testkit::temp_dir();
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "tests::process_exits_if_the_audit_writer_stops"]);
    let output = command.env(FOLDER, dir.path()).output().unwrap();
    assert_eq!(output.status.code(), Some(70), "{output:?}");
}

#[test]
fn flooding_caller_is_slowed_before_losing_a_record() {
    let dir = coffer_testkit::temp_dir();
    let settings = Settings { max_bytes: 4 << 20, ..Settings::default() };
    let actor = |uid, call: Call| Actor { uid, call: call.number(), ..Actor::CLUSTER };
    let is_slowed =
        |audit: &Audit, actor| audit.delay_for(&actor, &Permissions::default()).is_some();
    let mallory = || actor(1_000, Call::SecretsRotate);
    let mut audit = open_at(dir.path(), settings.clone()).unwrap();
    let mut count = 0;
    while !is_slowed(&audit, mallory()) {
        let records = large(Call::SecretsRotate, count + 1..=count + 20).into_iter();
        audit.record_applied(records.map(|record| Record { actor: mallory(), ..record }).collect());
        audit.flush().unwrap();
        count += 20;
        assert!(count < 1_000, "the caller was never slowed");
    }
    assert!(!is_slowed(&audit, actor(1_001, Call::SecretsRotate)));
    assert!(!is_slowed(&audit, actor(1_000, Call::SecretsRead)));

    // Root's changes push all of the caller's records out of the main log.
    audit.record_applied(large(Call::SecretsRotate, count + 1..=count + 400));
    drop(audit);
    audit = open_at(dir.path(), settings).unwrap();
    let rescued = audit.rescued(Log::Changes).unwrap();
    let records = all_pages(false, |span| rescued.page(&Filter::default(), span).unwrap());
    let kept = records.iter().filter(|record| record.actor.uid == 1_000);
    assert!(kept.map(|record| record.index).eq(1..=count));
    assert_eq!(audit.slowed_callers(), ["local user 1000"]);

    audit.set_trusted_time(Timestamp::from_secs(clock::now().secs() + 400 * DAY_SECS));
    audit.flush().unwrap();
    assert!(audit.slowed_callers().is_empty());
}
