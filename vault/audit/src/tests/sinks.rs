//! Tests of sinks that work, stall and recover.

use std::os::unix::net::UnixDatagram;

use serde_json::Value;

use super::*;

fn with_sink(dir: &TestDir, sink: Option<Sink>) -> Audit {
    let settings =
        Settings { max_bytes: 4 << 20, sinks: sink.into_iter().collect(), ..Settings::default() };
    open_at(dir.path(), settings).unwrap()
}

fn wait_until(description: &str, condition: impl Fn() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < Duration::from_mins(1), "{description}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

// Covers case 55 in docs/attacks.md.
#[test]
fn stalled_sink_blocks_nothing_and_reports_missed_records() {
    let dir = coffer_testkit::temp_dir();
    let sink_dir = coffer_testkit::temp_dir();
    let path = sink_dir.path().join("journal");
    let journal = UnixDatagram::bind(&path).unwrap();
    journal.set_read_timeout(Some(Duration::from_mins(1))).unwrap();
    let audit = with_sink(&dir, Some(Sink::Journal(path)));
    let next_line = || {
        let mut entry = vec![0; 64 << 10];
        let length = journal.recv(&mut entry).unwrap();
        let entry = std::str::from_utf8(&entry[..length]).unwrap();
        let message = entry.strip_prefix("SYSLOG_IDENTIFIER=coffer-audit\nPRIORITY=6\nMESSAGE=");
        serde_json::from_str::<Value>(message.unwrap()).unwrap()
    };
    assert!(
        next_line()["Detail"].as_str().unwrap().starts_with("sink changed from none to journal /")
    );
    // Nothing reads from the socket during this, and it buffers only a few entries.
    audit.record_applied(large(Call::SecretsRead, 1..=800));
    audit.flush().unwrap();
    assert!(audit.sinks()[0].backlog > 0);
    let mut reads_received = 0;
    let mut has_reported_gap = false;
    for line in std::iter::repeat_with(next_line).take_while(|line| line["Index"] != 800) {
        reads_received += u64::from(line["Log"] == "reads");
        has_reported_gap |= line["Missed"].is_string();
    }
    let facts = audit.sinks().remove(0);
    assert!(
        has_reported_gap && facts.missed > 0 && reads_received + 1 + facts.missed == 800,
        "{reads_received}, {facts:?}"
    );
    assert_eq!(facts.problem, Some(format!("it missed {} records", facts.missed)));
    let details: Vec<_> = stored_records(&audit, Log::Changes)
        .into_iter()
        .map(|record| record.attribution.detail)
        .collect();
    assert!(details.iter().any(|detail| detail.contains("journal missed records ")), "{details:?}");
}

#[test]
fn file_sink_resumes_and_its_removal_is_audited() {
    let dir = coffer_testkit::temp_dir();
    let sink_dir = coffer_testkit::temp_dir();
    let path = sink_dir.path().join("audit.jsonl");
    for index in 1..=2 {
        let audit = with_sink(&dir, Some(Sink::File(path.clone())));
        audit.record_applied(vec![change(index)]);
        let cursor = || std::fs::read_to_string(dir.path().join("file.cursor")).unwrap();
        wait_until("the sink has caught up", || cursor().contains(&format!("[{},0,0]", index + 1)));
    }
    let text = std::fs::read_to_string(&path).unwrap();
    let index = |line| serde_json::from_str::<Value>(line).unwrap()["Index"].as_u64().unwrap();
    assert_eq!(text.lines().map(index).collect::<Vec<_>>(), [0, 1, 2]);
    let last = stored_records(&with_sink(&dir, None), Log::Changes).pop().unwrap();
    assert!(last.attribution.detail.ends_with("audit.jsonl to none"), "{last:?}");
}
