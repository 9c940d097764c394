//! Checks that this version fully reads the state directories written by released versions.
//!
//! Each `tests/golden/format-N` is written once and never changed. A new format gets a new
//! directory. The keys in them belong to a throwaway cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use coffer_core::node::election::ElectionTimeout;
use coffer_core::secret::{Class, Secret};
use coffer_manager::{Limits, Manager};
use coffer_os::disk_space::Space;
use coffer_storage::log;
use coffer_tests::golden::{self, LENGTHS, copy};
use coffer_tests::{Node, Scratch};

/// The format that this version writes.
const NEWEST: &str = "format-1";

/// Reads all files under a directory, keyed by relative path.
fn files_below(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if entry.file_type().unwrap().is_dir() {
            let nested = files_below(&entry.path()).into_iter();
            files.extend(nested.map(|(path, bytes)| (format!("{name}/{path}"), bytes)));
        } else {
            files.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    files
}

/// Describes each object of a class: its name and labels, and each version's number, labels and
/// value.
fn objects(manager: &Manager, class: Class) -> Vec<String> {
    let view = manager.consensus().view();
    let describe = |object: &Secret| {
        let labels: Vec<_> =
            object.labels.as_map().iter().map(|(key, value)| format!("{key}={value}")).collect();
        let versions = object.versions.iter().map(|version| {
            let tags: Vec<_> = object.labels_of(version.number).map(ToString::to_string).collect();
            let value = manager.open_version(class, object.id, version).unwrap();
            let value = String::from_utf8_lossy(value.expose()).into_owned();
            let value = match value.len() {
                0..40 => value,
                length => format!("{length} bytes of {}", &value[..1]),
            };
            format!("{}[{}]={value}", version.number, tags.join(","))
        });
        let versions: Vec<_> = versions.collect();
        let name = object.name.as_str();
        let limit = object.limit.versions();
        format!("{name} {} limit {limit}: {}", labels.join(","), versions.join(" "))
    };

    let mut descriptions: Vec<_> =
        view.state.of_class(class).iter().map(|object| describe(object)).collect();
    descriptions.sort();
    descriptions
}

#[test]
fn format_1_state_directory_is_fully_readable() {
    let state_dir = Scratch::new();
    copy("format-1", state_dir.dir());
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let space = Space::watch(state_dir.dir().to_owned()).unwrap();
        let log = log::Options { segment_bytes: 64 << 10, ..log::Options::default() };
        let limits = Limits {
            memory_budget: u64::MAX,
            prefix_share: 100,
            election_timeout: ElectionTimeout::default(),
            space,
            log,
            meters: Arc::default(),
            unlock_command: None,
            audit: coffer_audit::Settings::default(),
        };
        let manager = Manager::open(state_dir.dir(), limits).await.unwrap().unwrap();
        manager.consensus().wait_until_leader().await.unwrap();
        assert_eq!(
            objects(&manager, Class::Secret),
            [
                "api-key  limit 10: 1[current]=first",
                "db-password env=prod,team=storage limit 5: 1[]=one 2[previous]=two \
                 3[blue,current]=three 4[pending]=four",
                "large  limit 5: 1[current]=60000 bytes of v",
                "late  limit 5: 1[previous]=before 2[current]=behind the snapshot",
            ]
        );
        assert_eq!(objects(&manager, Class::Config), ["motd  limit 5: 1[current]=hello"]);
        let view = manager.consensus().view();
        let services: Vec<_> = view.state.services().iter().collect();
        assert_eq!(services.len(), 1);
        let spec = &services[0].spec;
        assert_eq!((spec.name.as_str(), spec.replicas), ("web", 0));
        let grants: Vec<_> = spec.task.grants.iter().map(|grant| grant.target.as_str()).collect();
        assert_eq!(grants, ["db-password"]);
        assert_eq!(view.state.nodes().count(), 1);
        assert_eq!(view.state.epoch().0, 2, "the data key was rotated once");
        assert!(view.state.requests().iter().count() > 0, "request results should be kept");
        let chain = manager.check_audit(&[0], &|| true).unwrap()[0].chain;
        let first = chain.first;
        let last = chain.head.number;
        assert!(first == 1 && last > 10, "audit records {first} to {last}");
        manager.consensus().stop().await;
    });
}

/// With `COFFER_WRITE_GOLDEN`, this writes the newest format's directory, which must not exist yet.
#[test]
fn the_newest_format_has_a_golden_directory() {
    let dir = golden::golden_dir(NEWEST);
    if std::env::var_os("COFFER_WRITE_GOLDEN").is_none() {
        return assert!(dir.join(LENGTHS).exists(), "{NEWEST} is missing");
    }
    assert!(!dir.exists(), "{NEWEST} already exists; a new format needs a new directory");
    let node = Node::for_test();
    fill(&node.with_log_segment_size(64 << 10), &dir);
}

fn fill(node: &Node, dir: &Path) {
    let daemon = node.start_cluster();
    let run = |args: &[&str], input: &[u8]| node.coffer_with_input(args, input).assert_ok();

    let create_args =
        ["secret", "create", "-l", "env=prod", "-l", "team=storage", "db-password", "-"];
    run(&create_args, b"one");
    run(&["secret", "rotate", "db-password", "-"], b"two");
    run(&["secret", "rotate", "--label", "blue", "db-password", "-"], b"three");
    run(&["secret", "rollback", "db-password"], b"");
    run(&["secret", "create", "--version-limit", "10", "api-key", "-"], b"first");
    run(&["secret", "create", "late", "-"], b"before");
    run(&["config", "create", "motd", "-"], b"hello");
    run(&["secret", "create", "large", "-"], &[b'v'; 60_000]);

    let service_args = ["service", "create", "--name", "web", "--replicas", "0", "-d"];
    run(&[&service_args[..], &["--secret", "db-password", "--", "sleep", "1"]].concat(), b"");

    // Rotating the data key also writes a snapshot.
    run(&["cluster", "rotate-keys"], b"");
    daemon.stop();

    let daemon = node.start();
    run(&["secret", "rotate", "late", "-"], b"behind the snapshot");
    run(&["secret", "activate", "db-password@3"], b"");
    run(&["secret", "rotate", "--activate=false", "db-password", "-"], b"four");
    daemon.stop();

    let mut lengths = String::new();
    for (path, mut bytes) in files_below(&node.state_dir()) {
        if path == "lock" {
            continue;
        }
        lengths.push_str(&format!("{path} {}\n", bytes.len()));
        let used_len = bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        bytes.truncate(used_len);
        fs::create_dir_all(dir.join(&path).parent().unwrap()).unwrap();
        fs::write(dir.join(&path), bytes).unwrap();
    }
    fs::write(dir.join(LENGTHS), lengths).unwrap();
}
