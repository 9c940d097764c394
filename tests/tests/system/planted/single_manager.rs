//! Planted-bug checks that need only one manager.

use std::fs;

use coffer_tests::messages::{
    CreateSecretsRequest, CreateSecretsResponse, InspectSecretRequest, InspectSecretResponse,
    NewValue, NewVersion, RotateSecretsRequest, SecretSpec, Value,
};
use coffer_tests::node::unique_address;
use coffer_tests::{Daemon, Node, Wire};
use prost::Message;

use super::assert_check_finds;
use crate::production::heap::{HeapSamples, live_bytes};

fn lines(node: &Node, args: &[&str]) -> Result<String, String> {
    let run = node.coffer(args);
    if run.code == Some(0) { Ok(run.stdout) } else { Err(run.stderr) }
}

fn create(node: &Node, name: &str, value: &[u8]) -> bool {
    node.coffer_with_input(&["config", "create", name, "-"], value).code == Some(0)
}

fn inspect(node: &Node, name: &str) -> Result<Value, String> {
    let request = InspectSecretRequest { reference: name.to_owned() };
    let response = Wire::of(node).call("/coffer.v1.Configs/Inspect", request.encode_to_vec());
    let response = response.map_err(|status| status.to_string())?;
    let response =
        InspectSecretResponse::decode(&response[..]).map_err(|error| error.to_string())?;
    response.value.ok_or_else(|| "no config".to_owned())
}

fn current_version(node: &Node, name: &str) -> Result<u32, String> {
    inspect(node, name).map(|config| config.current)
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn retried_request_is_applied_once() {
    assert_check_finds("retried_request_is_applied_once", &["retry-applied-twice"], |planted| {
        let node = planted.node();
        let _daemon = node.start_cluster();
        let spec = Some(SecretSpec { name: "c".to_owned() });
        let value = NewValue { spec, value: b"one".to_vec(), version_limit: 5 };
        let request = CreateSecretsRequest { values: vec![value], request_id: vec![7; 16] };
        let wire = Wire::of(&node);
        let send = || wire.call("/coffer.v1.Configs/Create", request.encode_to_vec());
        let first = send().map_err(|status| status.to_string())?;
        // If the request were applied again, it would fail with a name conflict.
        let second = send().map_err(|status| status.message().to_owned())?;
        let id = |response: Vec<u8>| {
            CreateSecretsResponse::decode(&response[..]).map(|created| created.ids)
        };
        if id(first) == id(second) { Ok(()) } else { Err("two configs".to_owned()) }
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn no_version_number_is_used_twice() {
    assert_check_finds("no_version_number_is_used_twice", &["version-number-reused"], |planted| {
        let node = planted.node();
        let _daemon = node.start_cluster();
        create(&node, "c", b"one");
        node.coffer_with_input(&["config", "rotate", "c", "-"], b"two").assert_ok();
        node.coffer(&["config", "rollback", "c"]).assert_ok();
        node.coffer_with_input(&["config", "rotate", "c", "-"], b"three").assert_ok();
        match current_version(&node, "c")? {
            3 => Ok(()),
            other => Err(format!("the third version has the number {other}")),
        }
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn duplicate_config_name_is_rejected() {
    assert_check_finds(
        "duplicate_config_name_is_rejected",
        &["duplicate-name-check-skipped"],
        |planted| {
            let node = planted.node();
            let _daemon = node.start_cluster();
            create(&node, "c", b"one");
            match create(&node, "c", b"two") {
                false => Ok(()),
                true => Err("two configs have the same name".to_owned()),
            }
        },
    );
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn snapshot_preserves_all_objects() {
    assert_check_finds("snapshot_preserves_all_objects", &["snapshot-omits-newest"], |planted| {
        let node = planted.node().with_log_segment_size(64 << 10);
        let daemon = node.start_cluster();
        create(&node, "before", b"one");
        create(&node, "newest", b"two");
        // This writes a full snapshot and purges all older log entries.
        node.coffer(&["cluster", "rotate-keys"]).assert_ok();
        daemon.kill();
        let _daemon = restart_daemon(&node)?;
        let names = lines(&node, &["config", "ls", "--format", "{{.Name}}"])?;
        if names == "before\nnewest\n" { Ok(()) } else { Err(format!("left: {names:?}")) }
    });
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn values_decrypt_after_key_rotation_and_restart() {
    let check = "values_decrypt_after_key_rotation_and_restart";
    assert_check_finds(check, &["epoch-lost-at-restart"], |planted| {
        let node = planted.node();
        let daemon = node.start_cluster();
        create(&node, "c", b"one");
        node.coffer(&["cluster", "rotate-keys"]).assert_ok();
        daemon.kill();
        let _daemon = restart_daemon(&node)?;
        inspect(&node, "c").map(|_| ())
    });
}

/// Corrupts a byte in the middle of the acknowledged entries. The manager must not start without
/// them.
#[test]
#[ignore = "needs root: run .ci/run"]
fn damaged_log_prevents_startup() {
    assert_check_finds(
        "damaged_log_prevents_startup",
        &["corruption-treated-as-torn-tail"],
        |planted| {
            let node = planted.node();
            let daemon = node.start_cluster();
            for name in ["a", "b", "c", "d"] {
                create(&node, name, b"value");
            }
            daemon.kill();
            let log = node.state_dir().join("cluster/log");
            let paths = fs::read_dir(&log)
                .expect("the log directory exists")
                .flatten()
                .map(|entry| entry.path());
            let newest = paths
                .filter(|path| path.extension().is_some_and(|extension| extension == "seg"))
                .max();
            let newest = newest.expect("there is a segment");
            let mut bytes = fs::read(&newest).expect("the segment is readable");
            let last_used =
                bytes.iter().rposition(|byte| *byte != 0).expect("the segment is not empty");
            bytes[last_used / 2 / 4096 * 4096 + 100] ^= 1;
            fs::write(&newest, bytes).expect("the segment is writable");
            match Daemon::try_start(&node, node.cofferd()) {
                Err(exit) if exit.log.contains("damaged") => Ok(()),
                Err(exit) => Err(format!("the daemon exited for another reason: {}", exit.log)),
                Ok(_) => Err("the daemon started despite losing acknowledged writes".to_owned()),
            }
        },
    );
}

/// Starts a manager on the golden state directory, which an earlier release wrote.
#[test]
#[ignore = "needs root: run .ci/run"]
fn values_encrypted_by_an_older_version_still_decrypt() {
    assert_check_finds(
        "values_encrypted_by_an_older_version_still_decrypt",
        &["sealed-without-associated-data"],
        |planted| {
            let node = crate::golden::with_state(planted.node(), "format-2");
            let _daemon = restart_daemon(&node)?;
            match inspect(&node, "motd")?.data.as_slice() {
                b"welcome" => Ok(()),
                other => Err(format!("the value decrypts to {other:?}")),
            }
        },
    );
}

fn restart_daemon(node: &Node) -> Result<Daemon<'_>, String> {
    Daemon::try_start(node, node.cofferd()).map_err(|exit| exit.log)
}

/// A state directory in memory, so that thousands of writes in sequence do not wait for a disk.
struct MemoryStateDir(std::path::PathBuf);

impl MemoryStateDir {
    fn mount(node: &Node) -> Self {
        let dir = node.state_dir();
        fs::create_dir(&dir).unwrap();
        let flags = rustix::mount::MountFlags::NODEV;
        rustix::mount::mount("state", &dir, "tmpfs", flags, c"mode=700").unwrap();
        Self(dir)
    }
}

impl Drop for MemoryStateDir {
    fn drop(&mut self) {
        rustix::mount::unmount(&self.0, rustix::mount::UnmountFlags::DETACH).ok();
    }
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn heap_levels_off_under_steady_writes() {
    let bugs = ["memory-leaked-by-each-entry"];
    assert_check_finds("heap_levels_off_under_steady_writes", &bugs, |planted| {
        let addr = unique_address();
        let metrics = vec![("COFFERD_METRICS_ADDR".to_owned(), addr.clone())];
        let node = planted.node().with_environment(metrics);
        let _state_dir = MemoryStateDir::mount(&node);
        let _daemon = node.start_cluster();
        assert!(create(&node, "c", b"0"));
        let wire = Wire::of(&node);
        let rotate = |value: Vec<u8>| {
            let versions = vec![NewVersion { reference: "c".to_owned(), value, expected: 0 }];
            let request = RotateSecretsRequest { versions, ..Default::default() };
            wire.call("/coffer.v1.Configs/Rotate", request.encode_to_vec()).unwrap();
        };
        let mut heap = HeapSamples::default();
        for _ in 0..4 {
            (0..800).for_each(|number: u32| rotate(number.to_string().into_bytes()));
            // Fill the cache of log entries, so that it has the same contents in every quarter.
            (0..10).for_each(|number| rotate(vec![number; 450 << 10]));
            (0..5).for_each(|_| heap.push(live_bytes(&addr).unwrap()));
        }
        heap.check()
    });
}
