//! Tests disk problems on one of three managers. Only that manager can observe them, but all must
//! report them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use coffer_tests::cluster::leader;
use coffer_tests::cluster::nodes;
use coffer_tests::needs;
use coffer_tests::wait::assert_holds_for;
use coffer_tests::{BadDisk, wait_until};

use super::{form_cluster, wait_for_warning, wait_until_cleared};

#[test]
#[ignore = "needs root: run .ci/run"]
fn disk_problems_are_reported_by_all_managers() {
    let nodes = nodes::<3>();
    let disk = BadDisk::mount_for(&nodes[2]);
    let small_dir = nodes[1].state_dir();
    let small_dir = small_dir.to_str().expect("test paths are UTF-8");
    fs::create_dir_all(small_dir).unwrap();
    let mount = ["-t", "tmpfs", "-o", "size=300m,mode=700", "tmpfs", small_dir];
    assert!(Command::new("mount").args(mount).status().unwrap().success());
    let managers = form_cluster(&nodes, &[]);
    // Rebind the disk so that it is dropped first. A daemon cannot exit while it is blocked on the
    // disk.
    let disk = disk;
    let watched = [&managers[0], &managers[1], &managers[2]];

    // Take a baseline scrape.
    managers[2].alerts();
    disk.set(|faults| faults.flush_ms = 150);
    for number in 0..5 {
        nodes[0].create_secret(&format!("slow-{number}"), b"value");
    }
    wait_until("a slow disk raises an alert", || {
        managers[2].alerts().contains(&"CofferDiskSlow".to_owned())
    });
    disk.set(|faults| faults.flush_ms = 0);

    disk.set(|faults| faults.hangs = true);
    nodes[0].create_secret("hangs", b"value");
    wait_for_warning("the disk of manager {name} is not responding", &watched);
    disk.set(|faults| faults.hangs = false);
    wait_until_cleared("the disk of manager {name} is not responding", &watched);

    let ballast = nodes[1].state_dir().join("ballast");
    fs::write(&ballast, vec![1_u8; 180 << 20]).unwrap();
    wait_for_warning("nearly full", &watched);
    fs::remove_file(&ballast).unwrap();
    wait_until_cleared("nearly full", &watched);

    // Unmount first, or the check for leftover mounts would blame the daemon for this one.
    assert!(Command::new("umount").args(["--lazy", small_dir]).status().unwrap().success());
    managers.iter().for_each(super::WatchedNode::kill);
    drop(disk);
}

#[test]
#[ignore = "needs root: run .ci/run"]
fn leader_with_a_full_disk_hands_over_if_another_has_room() {
    needs::root();
    let nodes = nodes::<2>();
    let ballasts = nodes.each_ref().map(|node| {
        fs::create_dir_all(node.state_dir()).unwrap();
        let mount = ["-t", "tmpfs", "-o", "size=260m,mode=700", "tmpfs"];
        assert!(
            Command::new("mount").args(mount).arg(node.state_dir()).status().unwrap().success()
        );
        node.state_dir().join("ballast")
    });
    let managers = form_cluster(&nodes, &[]);
    let first_leader = leader(&nodes.each_ref());
    let other = 1 - first_leader;
    for full in [other, first_leader] {
        fs::write(&ballasts[full], vec![1_u8; 120 << 20]).unwrap();
        wait_for_warning("nearly full", &[&managers[0], &managers[1]]);
        // Outlast the leader's poll of the other manager's disk.
        assert_holds_for("the leader stays", Duration::from_secs(6), || {
            leader(&nodes.each_ref()) == first_leader
        });
    }
    fs::remove_file(&ballasts[other]).unwrap();
    wait_until("the other manager leads", || leader(&nodes.each_ref()) == other);
    let create_command = "service create -d --name app --mode global -- sleep 1000";
    nodes[other].coffer(&create_command.split(' ').collect::<Vec<_>>()).assert_ok();
    wait_until("tasks run on both managers", || {
        nodes[other].coffer(&["service", "ls"]).stdout.contains("2/2")
    });
    for node in &nodes {
        assert!(
            Command::new("umount").arg("--lazy").arg(node.state_dir()).status().unwrap().success()
        );
    }
    managers.iter().for_each(super::WatchedNode::kill);
}
