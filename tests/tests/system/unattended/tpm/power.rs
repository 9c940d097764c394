//! Cuts the power of three managers and their TPMs or Tang servers, and loses unflushed writes.
//! By default, the power fails only as `disk.key` is replaced. `.ci/long unlock` covers every step.

use std::process::Stdio;

use coffer_tests::disk::random::SeededRng;
use coffer_tests::unlock_tools::UnlockTools;
use coffer_tests::{BadDisk, Daemon, Node, cluster, wait_until};
use rustix::process::Signal;

use super::devices::Device;
use super::{create_locked_cluster, wait_for_copy, wait_for_secret, wait_for_status};
use crate::lock::run_with_closed_stdout;

const ROTATE: [&str; 3] = ["cluster", "unlock-key", "--rotate"];

/// Three autolocked managers that share a power supply.
struct Rack<'a> {
    nodes: &'a [Node; 3],
    daemons: Vec<Daemon<'a>>,
    disks: Vec<BadDisk>,
    /// One device for each manager, or one for all of them.
    devices: Vec<Device<'a>>,
    rng: SeededRng,
}

impl<'a> Rack<'a> {
    fn new(nodes: &'a [Node; 3], devices: Vec<Device<'a>>) -> Self {
        let disks = nodes.iter().map(BadDisk::mount_for).collect();
        let rng = SeededRng::new(SeededRng::seed());
        let mut rack = Self { nodes, daemons: Vec::new(), disks, devices, rng };
        rack.start_daemons();
        let [first, others @ ..] = nodes;
        create_locked_cluster(first);
        let token = cluster::token(first, "manager");
        for node in others {
            // On a busy machine, the join may time out and finish in the background.
            let joined = cluster::join(node, first, &token);
            assert!(joined.code == Some(0) || joined.stderr.contains("Timeout"), "{joined:?}");
        }
        wait_until("all managers are voters", || cluster::voters(first) == nodes.len());
        rack
    }

    fn start_daemons(&mut self) {
        let pairs = self.nodes.iter().zip(self.devices.iter().cycle());
        self.daemons = pairs.map(|(node, device)| device.start_daemon(node)).collect();
    }

    fn power_cycle(&mut self) {
        self.disks.iter().for_each(BadDisk::power_off);
        self.daemons.iter().for_each(|daemon| daemon.signal(Signal::KILL));
        self.devices.iter_mut().for_each(Device::power_off);
        self.daemons.clear();
        self.disks.iter().for_each(|disk| disk.power_on(&mut self.rng));
        self.devices.iter_mut().for_each(Device::power_on);
        self.start_daemons();
        self.nodes.iter().for_each(wait_for_secret);
    }

    fn wait_until_healthy(&self, version: usize) {
        self.nodes.iter().for_each(|node| wait_for_copy(node, version));
        self.nodes.iter().for_each(|node| wait_for_status(node, "Healthy.\n"));
    }

    /// Rotates the unlock key, and cuts each disk's power when it has changed these files.
    fn rotate_until(&self, changes: &[String]) {
        self.disks.iter().for_each(|disk| disk.power_off_after(changes));
        let mut rotation = self.nodes[0].coffer_command(&ROTATE);
        let mut rotation = rotation.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
        // Without a majority, the last manager may never get this far.
        wait_until(&format!("a majority has changed {changes:?}"), || {
            self.disks.iter().filter(|disk| disk.is_off()).count() >= 2
        });
        rotation.kill().unwrap();
        rotation.wait().unwrap();
    }
}

/// Lists the files that a manager changes, in order, when it replaces this version of the key.
fn rotation_steps(old: usize) -> [String; 5] {
    let new = old + 1;
    [
        format!("unlock-key.{new}.new"),
        format!("unlock-key.{new}"),
        "disk.key.new".to_owned(),
        "disk.key".to_owned(),
        format!("unlock-key.{old}"),
    ]
}

fn survive_power_losses(devices: Vec<Device<'_>>) {
    let nodes = cluster::nodes();
    let mut rack = Rack::new(&nodes, devices);
    rack.wait_until_healthy(1);
    if std::env::var_os("COFFER_EVERY_STEP").is_none() {
        rack.rotate_until(&rotation_steps(1)[..4]);
        rack.power_cycle();
        rack.wait_until_healthy(2);
        return;
    }
    rack.power_cycle();
    rack.wait_until_healthy(1);

    // Each rotation gets one step further than the previous one.
    for version in 1..=rotation_steps(1).len() {
        rack.rotate_until(&rotation_steps(version)[..version]);
        rack.power_cycle();
        rack.wait_until_healthy(version + 1);
    }

    // A key that was never displayed must not take effect, so this warning needs an operator.
    run_with_closed_stdout(&nodes[0], &ROTATE);
    rack.power_cycle();
    wait_for_status(&nodes[0], "a new unlock key is pending");
}

#[test]
#[ignore = "needs swtpm: run .ci/run"]
fn tpm_unlocks_after_power_loss_during_key_rotation() {
    let tools = UnlockTools::for_test();
    survive_power_losses((0..3).map(|_| Device::tpm(&tools)).collect());
}

#[test]
#[ignore = "needs Tang: run .ci/interop unlock"]
fn tang_unlocks_after_power_loss_during_key_rotation() {
    let tools = UnlockTools::for_test();
    survive_power_losses(vec![Device::tang(&tools)]);
}
