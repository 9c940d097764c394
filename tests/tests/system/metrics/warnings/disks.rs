//! Tests disk problems on one of three managers. Only that manager can observe them, but all must
//! report them.

use std::fs;
use std::process::Command;

use coffer_tests::cluster::nodes;
use coffer_tests::{BadDisk, wait_until};

use super::{form, wait_for_warning, wait_until_cleared};

#[test]
#[ignore = "needs root: run .ci/run"]
fn disk_problems_are_reported_by_all_managers() {
    let nodes = nodes::<3>();
    let disk = BadDisk::under(&nodes[2]);
    let small = nodes[1].state_dir();
    let small = small.to_str().expect("test paths are UTF-8");
    fs::create_dir_all(small).unwrap();
    let mount = ["-t", "tmpfs", "-o", "size=300m,mode=700", "tmpfs", small];
    assert!(Command::new("mount").args(mount).status().unwrap().success());
    let all = form(&nodes, &[]);
    // Rebind the disk so that it is dropped first. A daemon cannot exit while it is blocked on the
    // disk.
    let disk = disk;
    let watched = [&all[0], &all[1], &all[2]];

    // Take a baseline scrape.
    all[2].alerts();
    disk.set(|faults| faults.flush_ms = 150);
    for number in 0..5 {
        nodes[0].secret(&format!("slow-{number}"), b"value");
    }
    wait_until("a slow disk raises an alert", || {
        all[2].alerts().contains(&"CofferDiskSlow".to_owned())
    });
    disk.set(|faults| faults.flush_ms = 0);

    disk.set(|faults| faults.hangs = true);
    nodes[0].secret("hangs", b"value");
    wait_for_warning("the disk of manager {name} is not responding", &watched);
    disk.set(|faults| faults.hangs = false);
    wait_until_cleared("the disk of manager {name} is not responding", &watched);

    let ballast = nodes[1].state_dir().join("ballast");
    fs::write(&ballast, vec![1_u8; 180 << 20]).unwrap();
    wait_for_warning("nearly full", &watched);
    fs::remove_file(&ballast).unwrap();
    wait_until_cleared("nearly full", &watched);

    // Unmount first, or the check for leftover mounts would blame the daemon for this one.
    assert!(Command::new("umount").args(["--lazy", small]).status().unwrap().success());
    all.iter().for_each(super::WatchedNode::kill);
    drop(disk);
}
