//! The audit over a real folder: what comes back, and what breaks the chain.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use super::*;
use crate::storage::diskkey::DiskKey;
use crate::storage::folder::RealFolder;
use crate::testing::{self, TestFolder};

fn open(folder: &TestFolder) -> Result<Audit, LogError> {
    open_at(folder.path())
}

fn open_at(path: &Path) -> Result<Audit, LogError> {
    let key = LogKey {
        context: b"audit".to_vec(),
        disk_key: Arc::new(DiskKey::filled(|bytes| bytes.fill(1)).unwrap()),
    };
    let folder = Arc::new(RealFolder::open(path).unwrap());
    Audit::open(folder.into(), key, Box::new(|fault| panic!("{fault}")))
}

fn called(call: u16) -> Called {
    let actor = Actor { pid: 1, call, ..Actor::NOBODY };
    Called {
        at: Timestamp::from_nanos(1),
        actor,
        attribution: None,
        key: None,
        touched: vec![],
        outcome: 0,
    }
}

fn written(index: u64) -> Written {
    let actor = Actor { pid: 1, call: 20, ..Actor::NOBODY };
    let at = Timestamp::from_nanos(index);
    Written { index, at, request: None, actor, attribution: None, touched: vec![], issued: vec![] }
}

/// Ends the writer: it holds the files until all is written.
fn end(audit: Audit) {
    audit.flush().unwrap();
    drop(audit);
}

#[test]
fn records_come_back_in_order_and_are_counted_without_holes() {
    let folder = testing::folder();
    for round in 0..3_u64 {
        let audit = open(&folder).unwrap();
        audit.called(called(21));
        audit.written(vec![(written(round + 1), 0)]);
        end(audit);
    }
    let numbers: Vec<_> = open(&folder).unwrap().tail(10, false).iter().map(|r| r.number).collect();
    assert_eq!(numbers, [1, 2, 3, 4, 5, 6]);
}

#[test]
fn an_entry_that_is_applied_again_is_recorded_once() {
    let folder = testing::folder();
    let audit = open(&folder).unwrap();
    audit.written(vec![(written(5), 0)]);
    end(audit);
    let audit = open(&folder).unwrap();
    audit.written(vec![(written(5), 0), (written(6), 0)]);
    audit.flush().unwrap();
    let indexes: Vec<_> = audit.tail(10, false).iter().map(|record| record.index).collect();
    assert_eq!(indexes, [5, 6]);
}

// Case 55.
#[test]
fn a_refused_change_names_few_objects_and_is_none() {
    let folder = testing::folder();
    let audit = open(&folder).unwrap();
    let touched = vec![ObjectId::from_entropy([1; 17]); 5_000];
    for (index, outcome) in [(1, 0), (2, 9)] {
        audit.written(vec![(Written { touched: touched.clone(), ..written(index) }, outcome)]);
    }
    let told = |is_of_changes| {
        let all = audit.tail(10, is_of_changes);
        all.iter().map(|record| (record.index, record.touched.len())).collect::<Vec<_>>()
    };
    assert_eq!(told(true), [(1, 1_000)]);
    assert_eq!(told(false), [(1, 1_000), (2, 10)]);
}

// Case 55.
#[test]
fn refused_changes_of_one_caller_are_counted_together_and_each_once() {
    let folder = testing::folder();
    let member = |index| {
        let caller = Some(Caller::Operator);
        let actor = Actor { uid: 1000, caller, ..written(index).actor };
        Written { actor, ..written(index) }
    };
    let audit = open(&folder).unwrap();
    audit.written((1..=900).map(|index| (member(index), 6)).collect());
    audit.written((901..=1_000).map(|index| (member(index), 0)).collect());
    audit.flush().unwrap();
    let all = audit.tail(2_000, false);
    assert!(all.len() < 150, "{} records", all.len());
    assert_eq!(audit.tail(2_000, true).len(), 100, "what changed something stands alone");
    assert_eq!(all.iter().map(|one| one.times).sum::<u32>(), 1_000);
    end(audit);
    let audit = open(&folder).unwrap();
    audit.written((1..=1_000).map(|index| (member(index), 6)).collect());
    audit.flush().unwrap();
    assert_eq!(audit.tail(2_000, false).len(), all.len(), "applied again after a crash");
}

// Cases 27, 55.
#[test]
fn an_edited_record_breaks_the_chain() {
    let folder = testing::folder();
    let audit = open(&folder).unwrap();
    for _ in 0..3 {
        audit.called(called(21));
        audit.flush().unwrap();
    }
    assert_eq!(audit.verify(&|| true).unwrap(), (1, 3));
    assert!(matches!(audit.verify(&|| false), Err(LogError::Cancelled)), "nobody waits");
    end(audit);
    // A second start covers what the first one wrote.
    end(open(&folder).unwrap());
    let path = folder.path().join("0000000000000001.seg");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[4096 * 2 + 70] ^= 1;
    std::fs::write(&path, bytes).unwrap();
    let broken = open(&folder).err().unwrap();
    assert!(matches!(broken, LogError::Damaged { offset: 8192, .. }), "{broken}");
}

/// The second process is this test again, with a folder in its environment, and ends as a daemon would.
#[test]
fn a_process_whose_audit_has_ended_does_not_go_on_without() {
    const FOLDER: &str = "AUDIT_THAT_HAS_ENDED";
    if let Some(path) = std::env::var_os(FOLDER) {
        let audit = open_at(path.as_ref()).unwrap();
        audit.0.as_ref().unwrap().waiting.end();
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_secs(30) {
            audit.called(called(21));
        }
        return;
    }
    let folder = testing::folder();
    let mut again = Command::new(std::env::current_exe().unwrap());
    again.args(["--exact", "audit::tests::a_process_whose_audit_has_ended_does_not_go_on_without"]);
    let ended = again.env(FOLDER, folder.path()).output().unwrap();
    assert_eq!(ended.status.code(), Some(70), "{ended:?}");
}
