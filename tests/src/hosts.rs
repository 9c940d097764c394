//! Simulated hosts for a test. Each is a network namespace, on a bridge shared with the real host.

use std::path::Path;
use std::process::Command;

use crate::needs;
use crate::scratch::random_number;
use crate::wait::{wait_for, wait_until};

/// A set of simulated hosts, which are removed on drop.
pub struct Hosts {
    name: String,
    network: String,
    count: usize,
}

#[track_caller]
fn ip(line: &str) {
    let output = Command::new("ip")
        .args(line.split(' '))
        .output()
        .expect("the ip command should be available");
    assert!(output.status.success(), "ip {line}: {}", String::from_utf8_lossy(&output.stderr));
}

impl Hosts {
    /// Creates `count` hosts.
    pub fn for_test(count: usize) -> Self {
        needs::root();
        needs::programs(&["ip"]);

        let hosts = wait_for("an unused test network", || {
            let [first, second, ..] = random_number().to_le_bytes();
            Self::claim([first & 1, second], count)
        });

        let name = &hosts.name;
        let network = &hosts.network;
        ip(&format!("addr add {network}.254/24 dev {name}"));
        ip(&format!("link set {name} up"));

        for index in 0..count {
            let host = hosts.host(index);
            ip(&format!("netns add {host}"));
            ip(&format!("link add {host}v type veth peer name eth0 netns {host}"));
            ip(&format!("link set {host}v master {name}"));
            ip(&format!("link set {host}v up"));
            ip(&format!("-n {host} addr add {}/24 dev eth0", hosts.address(index)));
            ip(&format!("-n {host} link set eth0 up"));
            ip(&format!("-n {host} link set lo up"));
        }

        // The kernel brings up new links asynchronously.
        (0..count).for_each(|index| {
            wait_until("the simulated host is connected", || hosts.is_connected(index))
        });
        hosts
    }

    /// Checks connectivity using ARP, which the host's firewall does not drop.
    fn is_connected(&self, index: usize) -> bool {
        let mut bash = command_on(&self.host(index), Path::new("bash"));
        bash.arg("-c")
            .arg(format!("echo >/dev/udp/{0}/9; ip neighbour show {0}", self.outside_address()));
        String::from_utf8_lossy(&bash.output().expect("the ip command should be available").stdout)
            .contains("lladdr")
    }

    /// Claims a subnet of the 198.18.0.0/15 test range. The bridge's name acts as a lock, because
    /// the kernel rejects duplicates.
    pub fn claim([half, second]: [u8; 2], count: usize) -> Option<Self> {
        let name = format!("ce{half}{second:02x}");
        let added = Command::new("ip").args(["link", "add", &name, "type", "bridge"]).output();
        let network = format!("198.{}.{second}", 18 + half);
        // Use `then`, not `then_some`. If another test owns the bridge, dropping an eagerly created
        // `Self` would delete that test's network.
        added.ok()?.status.success().then(|| Self { name, network, count })
    }

    /// Returns the name of a host's network namespace.
    pub fn host(&self, index: usize) -> String {
        format!("{}-{index}", self.name)
    }

    /// Returns a host's IP address.
    pub fn address(&self, index: usize) -> String {
        format!("{}.{}", self.network, index + 1)
    }

    /// Disconnects or reconnects a host.
    pub fn set_disconnected(&self, index: usize, is_cut: bool) {
        let state = if is_cut { "down" } else { "up" };
        ip(&format!("link set {}v {state}", self.host(index)));
    }

    /// Returns the real host's address on the bridge.
    pub fn outside_address(&self) -> String {
        format!("{}.254", self.network)
    }
}

/// Returns a command that runs `program` on a simulated host.
pub fn command_on(host: &str, program: &Path) -> Command {
    let mut command = crate::node::clean_command(Path::new("ip"));
    command.args(["netns", "exec", host]).arg(program);
    command
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for index in 0..self.count {
            Command::new("ip").args(["netns", "del", &self.host(index)]).output().ok();
        }
        Command::new("ip").args(["link", "del", &self.name]).output().ok();
    }
}
