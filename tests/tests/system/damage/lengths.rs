//! Checks that corrupt length fields (zero, gigabytes, past the end of the file) are rejected
//! without large allocations.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use coffer_tests::node::clean_command;
use coffer_tests::{Daemon, Node, wait_until};

use crate::damage::{assert_names_file_and_offset, cluster_dir, read, stopped_cluster};

/// The daemon's address space limit, in KiB. It is several times what the daemon needs, but too
/// small to allocate a corrupt length of gigabytes.
const MEMORY_KIB: u32 = 3 << 20;

const LENGTHS: [u32; 5] = [0, 1, 0x7fff_ffff, 0x8000_0000, u32::MAX];

fn memory_limited_command(node: &Node) -> Command {
    let daemon = node.cofferd();
    let mut shell = clean_command(Path::new("sh"));
    shell.args(["-c", &format!("ulimit -v {MEMORY_KIB} && exec \"$0\" \"$@\"")]);
    shell.arg(daemon.get_program()).args(daemon.get_args());
    shell
}

/// Returns the newest file in a directory that has the given suffix.
fn newest_file(node: &Node, dir: &str, suffix: &str) -> String {
    let names = fs::read_dir(cluster_dir(node).join(dir)).unwrap().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    let newest = names.filter(|name| name.ends_with(suffix)).max();
    format!("{dir}/{}", newest.expect("a matching file exists"))
}

// Covers case 31 in docs/attacks.md.
#[test]
#[ignore = "slow: run .ci/run"]
fn huge_lengths_are_rejected_without_large_allocations() {
    let node = stopped_cluster();
    let daemon = Daemon::start(&node, memory_limited_command(&node));
    // A rotation of the data key ends with a snapshot.
    let before = read(&node, "keyring");
    node.coffer(&["cluster", "rotate-keys", "-d"]).assert_ok();
    wait_until("the data key is rotated", || {
        let current = read(&node, "keyring");
        current != before && current.len() == before.len()
    });
    daemon.stop();
    let first_segment = "log/0000000000000001.seg";
    let snapshot = newest_file(&node, "snapshots", ".snap");
    for (name, offset) in [
        ("keyring", 12),
        ("node", 12),
        (first_segment, 4096 + 4),
        (first_segment, 8),
        (&snapshot, 48),
    ] {
        let path = cluster_dir(&node).join(name);
        let file = fs::File::options().read(true).write(true).open(path).unwrap();
        let mut true_length = [0; 4];
        file.read_exact_at(&mut true_length, offset).unwrap();
        for length in LENGTHS {
            let case = format!("{name}, offset {offset}: {length}");
            if length.to_le_bytes() == true_length {
                continue;
            }
            file.write_all_at(&length.to_le_bytes(), offset).unwrap();
            let exit = Daemon::try_start(&node, memory_limited_command(&node)).err();
            let exit = exit.unwrap_or_else(|| panic!("{case}: the daemon started unexpectedly"));
            assert_eq!(exit.status.code(), Some(1), "{case}: {}", exit.log);
            let output = exit.log.lines().rfind(|line| line.contains("ERROR")).unwrap_or_default();
            assert_names_file_and_offset(output, name.rsplit('/').next().unwrap(), &case);
        }
        file.write_all_at(&true_length, offset).unwrap();
    }
    Daemon::start(&node, memory_limited_command(&node)).stop();
}
