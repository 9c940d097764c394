//! Runs one client per node that writes throughout the test, and checks that no write is lost.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use coffer_tests::messages::{
    CreateSecretsRequest, InspectSecretRequest, InspectSecretResponse, NewValue, SecretSpec,
};
use coffer_tests::scratch::random_name;
use coffer_tests::wire::field;
use coffer_tests::{Node, Wire, wait_for};
use prost::Message;

const TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(400);
/// The number of recently written configs to keep. Older configs are deleted once they have been
/// verified, so that key rotations stay fast.
const KEPT: usize = 60;

/// A record of the acknowledged writes. Each write creates a config whose value equals its name.
#[derive(Default)]
pub struct WriteTracker {
    /// The config name and send time of each acknowledged write, excluding deleted configs.
    acknowledged: Mutex<Vec<(String, Instant)>>,
    /// The names of configs that have been verified and are no longer needed. A client deletes one
    /// of them after each successful write.
    obsolete: Mutex<Vec<String>>,
    total: AtomicUsize,
}

impl WriteTracker {
    pub fn keep_writing(&self, node: &Node, is_over: &AtomicBool) {
        let wire = Wire::lazy(node);
        while !is_over.load(Ordering::Relaxed) {
            self.write(&wire);
            thread::sleep(PAUSE);
        }
    }

    /// Attempts one write, and records it if it is acknowledged.
    pub fn write(&self, wire: &Wire) {
        let name = random_name();
        let sent_at = Instant::now();
        let spec = Some(SecretSpec { name: name.clone() });
        let value = NewValue { spec, value: name.clone().into_bytes(), version_limit: 1 };
        let request = CreateSecretsRequest { values: vec![value], request_id: Vec::new() };
        let path = "/coffer.v1.Configs/Create";
        if matches!(wire.call_within(TIMEOUT, path, request.encode_to_vec()), Some(Ok(_))) {
            self.acknowledged.lock().unwrap().push((name, sent_at));
            self.total.fetch_add(1, Ordering::Relaxed);
            self.remove_one_obsolete(wire);
        }
    }

    fn remove_one_obsolete(&self, wire: &Wire) {
        let Some(name) = self.obsolete.lock().unwrap().pop() else { return };
        wire.call_within(TIMEOUT, "/coffer.v1.Configs/Remove", field(1, name.as_bytes()));
    }

    /// Returns whether a write that was sent after `start` has been acknowledged.
    pub fn has_succeeded_since(&self, start: Instant) -> bool {
        self.acknowledged.lock().unwrap().iter().any(|(_, sent_at)| *sent_at > start)
    }

    pub fn total(&self) -> usize {
        self.total.load(Ordering::Relaxed)
    }

    /// Asserts that every manager lists all acknowledged configs, and can decrypt the oldest and
    /// the newest of them.
    pub fn check(&self, managers: &[&Node]) {
        let names: Vec<_> =
            self.acknowledged.lock().unwrap().iter().map(|(name, _)| name.clone()).collect();
        for manager in managers {
            let listed = wait_for("a manager lists the configs", || {
                let run = manager.coffer(&["config", "ls", "--format", "{{.Name}}"]);
                (run.code == Some(0)).then_some(run.stdout)
            });
            let listed: BTreeSet<_> = listed.lines().collect();
            let lost: Vec<_> =
                names.iter().filter(|name| !listed.contains(name.as_str())).collect();
            assert!(lost.is_empty(), "acknowledged writes are lost: {lost:?}");

            for name in names.first().into_iter().chain(names.last()) {
                assert_eq!(read(manager, name), name.as_bytes());
            }
        }

        // Keep the very first write, so that one value goes through every key rotation.
        let old = names.get(1..names.len().saturating_sub(KEPT)).unwrap_or_default();
        if !old.is_empty() {
            self.acknowledged.lock().unwrap().drain(1..=old.len());
            self.obsolete.lock().unwrap().extend_from_slice(old);
        }
    }
}

fn read(manager: &Node, name: &str) -> Vec<u8> {
    let wire = Wire::lazy(manager);
    let request = InspectSecretRequest { reference: name.to_owned() }.encode_to_vec();
    wait_for("a manager decrypts a config", || {
        let response = wire.call("/coffer.v1.Configs/Inspect", request.clone()).ok()?;
        Some(InspectSecretResponse::decode(&response[..]).ok()?.value?.data)
    })
}
