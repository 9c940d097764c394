//! Remembers which versions the containers and units of this node hold.
//!
//! The ledger is a file in the run directory, so it survives a restart of the daemon and not a
//! reboot. It holds IDs and version numbers, and no values.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use coffer_core::id::ObjectId;
use coffer_core::service::task::Held;
use serde_json::{Value, json};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Ledger {
    /// What the files of each mounted volume show.
    pub shown: BTreeMap<String, Shown>,
    /// The last load of each credential, by unit and credential name.
    pub loads: BTreeMap<(String, String), Record>,
    /// The running containers, by ID and volume.
    pub containers: BTreeMap<(String, String), Record>,
    /// The restart that failed, by volume.
    pub failures: BTreeMap<String, Record>,
    /// Volumes that the engine asked for in vain since this host booted.
    pub failed_mounts: BTreeSet<String>,
}

/// The versions in a volume's files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Shown {
    pub now: Vec<Held>,
    pub before: Vec<Held>,
    pub changed_secs: u64,
}

/// One entry about a container or a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// The name of the container, or of the unit's volume, or of the consumer that failed.
    pub name: String,
    pub held: Vec<Held>,
    /// Tells one run of the consumer from the next; empty until it is known. For a failure, the reason.
    pub note: String,
}

impl Shown {
    pub(super) fn change(&mut self, now: Vec<Held>, at_secs: u64) {
        if now != self.now {
            self.before = std::mem::replace(&mut self.now, now);
            self.changed_secs = at_secs;
        }
    }

    /// Returns the versions that a container may have read when it started.
    ///
    /// The engine notes the time after the process has begun, so a close call counts as before.
    pub(super) fn at(&self, started_secs: u64) -> &[Held] {
        let is_before = started_secs <= self.changed_secs.saturating_add(1);
        if is_before && !self.before.is_empty() { &self.before } else { &self.now }
    }
}

impl Ledger {
    /// Reads the ledger. A missing file is an empty one.
    pub(super) fn load(path: &Path) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read?,
        };
        Self::from_json(&serde_json::from_slice(&bytes)?)
            .ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    /// Replaces the file in one step. An empty ledger has no file.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        if *self == Self::default() {
            return fs::remove_file(path).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            });
        }
        let draft = path.with_added_extension("new");
        fs::write(&draft, self.to_json().to_string())?;
        fs::rename(draft, path)
    }

    fn to_json(&self) -> Value {
        let held = |all: &[Held]| {
            all.iter().map(|one| json!([one.object.as_str(), one.version])).collect::<Value>()
        };
        let row = |key: Value, one: &Record| json!([key, one.name, held(&one.held), one.note]);
        let rows = |all: &BTreeMap<(String, String), Record>| {
            all.iter().map(|(key, one)| row(json!(key), one)).collect::<Value>()
        };
        let shown = self.shown.iter();
        let shown = shown
            .map(|(name, one)| json!([name, held(&one.now), held(&one.before), one.changed_secs]));
        json!({
            "Shown": shown.collect::<Value>(),
            "Loads": rows(&self.loads),
            "Containers": rows(&self.containers),
            "Failures": self.failures.iter().map(|(key, one)| row(json!(key), one)).collect::<Value>(),
            "FailedMounts": self.failed_mounts,
        })
    }

    fn from_json(json: &Value) -> Option<Self> {
        let rows = |name: &str| json[name].as_array().map(|rows| rows.iter());
        let record = |row: &Value| {
            Some(Record { name: text(&row[1])?, held: held(&row[2])?, note: text(&row[3])? })
        };
        let keyed = |row: &Value| Some(((text(&row[0][0])?, text(&row[0][1])?), record(row)?));
        let shown = |row: &Value| {
            let (now, before, changed_secs) = (held(&row[1])?, held(&row[2])?, row[3].as_u64()?);
            Some((text(&row[0])?, Shown { now, before, changed_secs }))
        };
        Some(Self {
            shown: rows("Shown")?.map(shown).collect::<Option<_>>()?,
            loads: rows("Loads")?.map(keyed).collect::<Option<_>>()?,
            containers: rows("Containers")?.map(keyed).collect::<Option<_>>()?,
            failures: rows("Failures")?
                .map(|row| text(&row[0]).zip(record(row)))
                .collect::<Option<_>>()?,
            failed_mounts: rows("FailedMounts")?.map(text).collect::<Option<_>>()?,
        })
    }
}

fn text(json: &Value) -> Option<String> {
    json.as_str().map(str::to_owned)
}

fn held(json: &Value) -> Option<Vec<Held>> {
    let one = |pair: &Value| {
        let object = ObjectId::parse(pair[0].as_str()?).ok()?;
        Some(Held { object, version: pair[1].as_u64()?.try_into().ok()? })
    };
    json.as_array()?.iter().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(version: u32) -> Vec<Held> {
        vec![Held { object: ObjectId::from_entropy([1; 17]), version }]
    }

    #[test]
    fn a_container_holds_what_was_shown_at_its_start() {
        let mut shown = Shown::default();
        shown.change(version(1), 100);
        assert_eq!(shown.at(100), version(1));
        shown.change(version(2), 200);
        shown.change(version(2), 300);
        assert_eq!([199, 201, 202].map(|secs| shown.at(secs)[0].version), [1, 1, 2]);
    }

    #[test]
    fn a_ledger_survives_a_round_trip() {
        let record = Record { name: "a".into(), held: version(3), note: "b".into() };
        let keyed = BTreeMap::from([(("c".to_owned(), "d".to_owned()), record.clone())]);
        let ledger = Ledger {
            shown: [("e".into(), Shown { now: version(2), before: version(1), changed_secs: 9 })]
                .into(),
            loads: keyed.clone(),
            containers: keyed,
            failures: [("f".into(), record)].into(),
            failed_mounts: ["g".into()].into(),
        };
        assert_eq!(Ledger::from_json(&ledger.to_json()), Some(ledger));
    }
}
