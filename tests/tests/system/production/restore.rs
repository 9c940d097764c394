//! Restores the last scheduled backup on a new node, and compares it with the cluster.

use std::fs;
use std::sync::atomic::Ordering::SeqCst;

use coffer_tests::{Node, wait_for};

use super::NODES;
use super::cluster::{Cluster, query};
use crate::backup::IDENTITY;
use crate::operations::settle::require;

/// Commands whose output must be the same after the restore.
const INVENTORY: [&str; 15] = [
    "secret ls --format {{.ID}}:{{.Name}}",
    "secret read db",
    "secret read prod/RELEASE",
    "secret read store/PASSWORD",
    "secret read db@standby",
    "secret inspect db --format {{.Rotation.Job}}:{{.Rotation.Rounds}}",
    "secret read secret/app/counter",
    "secret read secret/app/cli",
    "config ls --format {{.ID}}:{{.Name}}",
    "config inspect consul/app/counter consul/app/cli --format {{.Spec.Data}}",
    "service inspect web batch rotator --format {{.ID}}:{{.Spec}}",
    "volume ls -q",
    "access ls",
    "cert roots",
    "cluster api --ca",
];
const CERTIFICATES: &str = "cert ls --all -q";

impl Cluster<'_> {
    /// Destroys the cluster and restores it. The clients must have stopped.
    pub fn check_restore(&mut self) {
        let old = self.manager();
        let clients = self.clients;
        let run = |node: &Node, line: &str| query(node, line).unwrap();
        self.wait("a longer interval", || query(old, "secret update db --rotate-every 30d"));
        self.wait("the last rotation", || require(self.rotation("Step")? == "idle", "not idle"));
        self.journal.log(&format!("{} scheduled rotations", self.rotation("Rounds").unwrap()));
        old.coffer(&["audit", "verify"]).assert_success();
        let expected = INVENTORY.map(|line| run(old, line));
        let serials = run(old, CERTIFICATES);
        self.wait_for_backup(self.applied_index());
        (0..NODES).for_each(|index| self.remove_container(index));
        self.remove_app();
        self.power_off(&Vec::from_iter(0..NODES));

        let dir = old.scratch().path("backups");
        let names = fs::read_dir(&dir).unwrap().map(|file| file.unwrap().file_name());
        let latest_backup = dir.join(names.max().unwrap());
        let new = &Node::for_test().with_address();
        let daemon = new.start();
        let key = new.scratch().file("key.txt", IDENTITY.as_bytes());
        run(new, &format!("backup restore -i {} {}", key.display(), latest_backup.display()));
        for (line, expected) in INVENTORY.iter().zip(expected) {
            assert!(run(new, line) == expected, "the restore changed the output of `{line}`");
        }
        let restored = run(new, CERTIFICATES);
        assert_eq!(serials.lines().find(|serial| !restored.contains(serial)), None);
        clients.writes.check(&[new]);
        clients.connect(&[new]);
        wait_for("a write through Vault's API", || clients.increment_vault());
        wait_for("a write through Consul's API", || clients.increment_consul());
        self.wait("the restored tasks", || self.check_tasks(new, 1, clients.vault.load(SeqCst)));
        self.wait("the restored catalog", || self.check_catalog("external", 1));
        let count = serials.lines().count();
        self.journal.log(&format!("everything was restored, including {count} certificates"));
        daemon.stop();
    }
}
