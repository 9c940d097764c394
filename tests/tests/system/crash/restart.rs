//! Checks that a daemon does not rely on changes that its predecessor failed to flush.

use std::fs::{self, File};
use std::path::Path;

use coffer_tests::disk::random::SeededRng;
use coffer_tests::{BadDisk, cluster};

/// Leaves `path` as a daemon does that dies between renaming it into place and flushing.
fn rename_without_flush(path: &Path) {
    let draft = path.with_extension("new");
    fs::rename(path, &draft).unwrap();
    File::open(path.parent().unwrap()).unwrap().sync_all().unwrap();
    fs::rename(draft, path).unwrap();
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn files_read_at_startup_survive_a_power_loss() {
    let nodes = cluster::nodes::<2>();
    let disks = nodes.each_ref().map(BadDisk::mount_for);
    let manager = nodes[0].start_cluster();
    let worker = nodes[1].start();
    cluster::add_worker(&nodes[1], &nodes[0]);
    worker.kill();
    manager.kill();

    let mut rng = SeededRng::new(1);
    for (node, disk) in nodes.iter().zip(&disks) {
        // Each power loss keeps an unflushed rename half of the time.
        for name in ["cluster", "cluster/identity"].repeat(5) {
            let path = node.state_dir().join(name);
            rename_without_flush(&path);
            let daemon = node.start();
            disk.power_off();
            daemon.kill();
            disk.power_on(&mut rng);
            assert!(path.exists(), "{name} was lost");
        }
    }
}
