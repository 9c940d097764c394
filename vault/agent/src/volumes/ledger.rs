//! Tracks which secret versions are in use by this node's containers and systemd units.
//!
//! The ledger is a file in the run directory, so it survives a daemon restart but not a reboot. It
//! contains IDs and version numbers, never values.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::{fs, io};

use coffer_core::service::container_name::{ContainerName, Owner};
use coffer_core::service::task::HeldVersion;
use coffer_runner::EngineKind;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::manifest::Manifest;
use crate::opens::Opened;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The versions in each mounted volume.
    pub shown: BTreeMap<String, VolumeVersions>,
    /// The most recent load of each systemd credential, keyed by unit name and credential name.
    #[serde(with = "pairs")]
    pub loads: BTreeMap<(String, String), Record>,
    /// How many times each unit has loaded a credential from this daemon.
    #[serde(skip)]
    pub loads_counted: BTreeMap<String, u64>,
    /// The certificate files that each unit loaded during its latest start.
    pub starts: BTreeMap<String, UnitStart>,
    /// The running containers, keyed by container ID and volume name.
    #[serde(with = "pairs")]
    pub containers: BTreeMap<(String, String), Record>,
    /// The variables that containers last started with, under the same keys. Reopening a file does
    /// not change these.
    #[serde(with = "pairs")]
    pub launches: BTreeMap<(String, String), Record>,
    /// The files of each volume that is in the kernel's memory.
    pub manifests: BTreeMap<String, Manifest>,
    /// The volumes from which a unit has loaded a credential, whether or not it is still running.
    pub unit_volumes: BTreeSet<String>,
}

/// The versions in a volume's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VolumeVersions {
    pub now: Vec<HeldVersion>,
    pub before: Vec<HeldVersion>,
    pub changed_secs: u64,
    /// The containers that Coffer has started since then, by key, each with its run at the time.
    #[serde(default)]
    pub restarted: BTreeMap<String, String>,
}

/// A ledger entry for a container or a unit.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// For a container, its name. For a unit, the name of its volume.
    pub name: String,
    pub held: Vec<HeldVersion>,
    /// The container's start time or the unit's invocation ID, which identifies one run. It is
    /// empty until known.
    pub note: String,
    /// Whether a container is restarted or signaled after a rotation.
    pub has_opted_in: bool,
    /// The files that a container has opened, or the certificate that a unit has loaded.
    pub opened: Opened,
    /// The references of the placeholders that were filled in for a container.
    #[serde(default)]
    pub references: BTreeSet<String>,
}

/// The certificate files loaded during one start of a unit. systemd loads all of them from one
/// process, but opens a connection for each.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct UnitStart {
    pid: u32,
    /// The version of each loaded file, by its path in the volume.
    versions: BTreeMap<String, u64>,
}

impl UnitStart {
    /// Returns the version of a certificate's file to load. It is `newest`, unless this start has
    /// already loaded another file of the same certificate.
    pub(super) fn pin(&mut self, pid: u32, path: &str, newest: u64) -> u64 {
        // A repeated file also indicates a new start, because the PID may be reused or unknown.
        if pid != self.pid || self.versions.contains_key(path) {
            *self = Self { pid, versions: BTreeMap::new() };
        }
        let directory = Path::new(path).parent();
        let sibling =
            self.versions.iter().find(|(other, _)| Path::new(other).parent() == directory);
        let version = sibling.map_or(newest, |(_, version)| *version);
        self.versions.insert(path.to_owned(), version);
        version
    }
}

impl VolumeVersions {
    pub(super) fn change(&mut self, versions: Vec<HeldVersion>, at_secs: u64) {
        if versions != self.now {
            self.before = std::mem::replace(&mut self.now, versions);
            self.changed_secs = at_secs;
            self.restarted.clear();
        }
    }

    /// Returns the versions that one run of a container began with.
    pub(super) fn of_run(&self, key: &str, run: &str, started_secs: u64) -> &[HeldVersion] {
        let is_restart = self.restarted.get(key).is_some_and(|previous| previous != run);
        if is_restart { &self.now } else { self.at(started_secs) }
    }

    /// Returns the versions that a container may have read when it started.
    ///
    /// The engine records the start time after the process has started, so a container that started
    /// just after a change is assumed to have the earlier versions.
    fn at(&self, started_secs: u64) -> &[HeldVersion] {
        let is_before = started_secs <= self.changed_secs.saturating_add(1);
        if is_before && !self.before.is_empty() { &self.before } else { &self.now }
    }
}

impl Ledger {
    /// Returns the mounted volumes, each with the engine that has it, as far as its holders tell.
    pub(super) fn shared_volumes(&self) -> Vec<(String, EngineKind)> {
        let mut shared: Vec<_> =
            self.shown.keys().map(|name| (name.clone(), EngineKind::Docker)).collect();

        for (name, engine) in &mut shared {
            let mut records = self.containers.iter().filter(|((_, volume), _)| volume == name);
            if records.any(|(_, record)| ContainerName::parse(&record.name).owner != Owner::Docker)
            {
                *engine = EngineKind::Podman;
            }
        }
        shared
    }

    /// Renumbers a lost version for a volume and its holders, so that they count as outdated when
    /// another value arrives with that number.
    pub(super) fn mark_lost(&mut self, volume: &str, lost: HeldVersion, number: u32) {
        let units = self.loads.values_mut().filter(|load| load.name == volume);
        let containers = self
            .containers
            .iter_mut()
            .chain(&mut self.launches)
            .filter(|((_, name), _)| name == volume);
        let records = units.chain(containers.map(|(_, record)| record));
        let shown = self.shown.get_mut(volume).map(|versions| &mut versions.now);
        for versions in records.map(|record| &mut record.held).chain(shown) {
            for held in versions.iter_mut().filter(|held| **held == lost) {
                held.version = number;
            }
            versions.sort_unstable();
        }
    }

    /// Reads the ledger. A missing file is treated as empty.
    pub(super) fn load(path: &Path) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            result => result?,
        };
        Ok(serde_json::from_slice(&bytes)?)
    }

    /// Atomically replaces the file, or removes it if the ledger is empty.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        if *self == Self::default() {
            return fs::remove_file(path).or_else(|error| match error.kind() {
                io::ErrorKind::NotFound => Ok(()),
                _ => Err(error),
            });
        }
        let temp_path = path.with_added_extension("new");
        fs::write(&temp_path, serde_json::to_vec(self)?)?;
        fs::rename(temp_path, path)
    }
}

/// Stores a map as a list of pairs, because a key in JSON must be a string.
mod pairs {
    use super::{BTreeMap, Deserialize, Deserializer, Serialize, Serializer};

    type Records<T> = BTreeMap<(String, String), T>;

    pub(super) fn serialize<S: Serializer, T: Serialize>(
        records: &Records<T>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(records)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>, T: Deserialize<'a>>(
        deserializer: D,
    ) -> Result<Records<T>, D::Error> {
        Vec::deserialize(deserializer).map(Records::from_iter)
    }
}

#[cfg(test)]
mod tests {
    use coffer_core::id::ObjectId;

    use super::*;

    fn version(version: u32) -> Vec<HeldVersion> {
        vec![HeldVersion {
            object: ObjectId::from_entropy([1; 17]),
            version,
            is_standby: version == 3,
        }]
    }

    #[test]
    fn container_holds_the_versions_current_at_its_start() {
        let mut versions = VolumeVersions::default();
        versions.change(version(1), 100);
        assert_eq!(versions.at(100), version(1));
        versions.change(version(2), 200);
        versions.change(version(2), 300);
        assert_eq!([199, 201, 202].map(|secs| versions.at(secs)[0].version), [1, 1, 2]);
    }

    #[test]
    fn one_start_loads_one_version_of_each_certificate() {
        let mut start = UnitStart::default();
        for (pid, path, newest, expected) in [
            (7, "a/cert.pem", 1, 1),
            (7, "b/cert.pem", 2, 2),
            (7, "a/key.pem", 3, 1),
            (7, "a/cert.pem", 3, 3),
            (8, "a/key.pem", 4, 4),
        ] {
            assert_eq!(start.pin(pid, path, newest), expected, "{pid} {path} {newest}");
        }
    }

    #[test]
    fn lost_version_is_marked_only_for_its_volumes_units() {
        let mut ledger = Ledger::default();
        for (unit, volume, number) in [("a", "shop", 2), ("b", "shop", 1), ("c", "bank", 2)] {
            let load = Record { name: volume.into(), held: version(number), ..Record::default() };
            ledger.loads.insert((unit.into(), "pw".into()), load);
        }
        ledger.mark_lost("shop", version(2)[0], HeldVersion::LOST);
        let numbers: Vec<_> = ledger.loads.values().map(|load| load.held[0].version).collect();
        assert_eq!(numbers, [HeldVersion::LOST, 1, 2]);
    }

    #[test]
    fn a_ledger_survives_a_round_trip() {
        let record =
            Record { name: "a".into(), held: version(3), note: "b".into(), ..Record::default() };
        let records = BTreeMap::from([(("c".to_owned(), "d".to_owned()), record)]);
        let ledger = Ledger {
            manifests: BTreeMap::new(),
            loads_counted: BTreeMap::new(),
            unit_volumes: ["shop".to_owned()].into(),
            shown: [(
                "e".into(),
                VolumeVersions {
                    now: version(2),
                    before: version(1),
                    changed_secs: 9,
                    restarted: [("f".into(), "g".into())].into(),
                },
            )]
            .into(),
            loads: records.clone(),
            launches: records.clone(),
            starts: [("h".into(), UnitStart::default())].into(),
            containers: records,
        };
        let json = serde_json::to_vec(&ledger).unwrap();
        assert_eq!(serde_json::from_slice::<Ledger>(&json).unwrap(), ledger);
    }
}
