//! The cluster under test. Each manager is behind a proxy and can be restarted at any time, and one
//! has a faulty disk. An extra guest manager repeatedly joins and leaves.

use std::sync::{Mutex, MutexGuard, PoisonError};

use coffer_tests::disk::random::SeededRng;
use coffer_tests::node::unique_address;
use coffer_tests::proxy::{Proxies, Rule};
use coffer_tests::{BadDisk, Daemon, Node, faketime, wait_until};
use rustix::process::Signal;

/// The managers and the proxies between them.
pub struct FaultyCluster<'a> {
    /// The managers that remain members throughout the test.
    pub nodes: &'a [Node],
    pub guest: &'a Node,
    daemons: Vec<Mutex<Option<Daemon<'a>>>>,
    proxies: Proxies,
    /// The faulty disk, with the index of its manager.
    disk: (usize, BadDisk),
    /// The random number generator that decides which unflushed data survives a power loss.
    rng: Mutex<SeededRng>,
}

/// Returns `COUNT` nodes, plus a guest node that will repeatedly join and leave. Each node
/// advertises its proxy's address instead of its own.
pub fn nodes<const COUNT: usize>() -> Vec<Node> {
    let prepare = |node: Node| {
        let node =
            node.with_address().behind_proxy(&unique_address()).with_log_segment_size(1 << 20);
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    };
    (0..=COUNT).map(|_| prepare(Node::for_test())).collect()
}

impl<'a> FaultyCluster<'a> {
    /// Starts the nodes, and forms a cluster from all but the last one, which joins and leaves
    /// later as a guest. One manager gets a faulty disk.
    pub fn form(nodes: &'a [Node], seed: u64) -> Self {
        let routes = nodes.iter().map(|node| {
            let address =
                |address: Option<&str>| address.expect("the node has an address").to_owned();
            (address(node.advertised()), address(node.address()))
        });
        let proxies = Proxies::start(&routes.collect::<Vec<_>>());
        let daemons = nodes.iter().map(|_| Mutex::new(None)).collect();

        let (guest, nodes) = nodes.split_last().expect("there is a guest");
        let mut rng = SeededRng::new(seed);
        let faulty_index = rng.below(nodes.len());
        let disk = (faulty_index, BadDisk::mount_for(&nodes[faulty_index]));
        let rng = Mutex::new(rng);
        let cluster = Self { nodes, guest, daemons, proxies, disk, rng };

        for (index, node) in nodes.iter().enumerate() {
            cluster.start(index);
            if index == 0 {
                node.coffer(&["cluster", "init"]).assert_ok();
            } else {
                cluster.join(node);
            }
        }
        cluster.start(nodes.len());
        cluster
    }

    /// Joins a node to the cluster through the first manager. Returns whether the join succeeded.
    pub fn join(&self, node: &Node) -> bool {
        let output = self.nodes[0].coffer(&["cluster", "join-token", "-q", "manager"]);
        let proxy_addr = self.nodes[0].advertised().expect("the node has an address");
        let join_args = ["cluster", "join", "--token", output.stdout.trim(), proxy_addr];
        output.code == Some(0) && node.coffer(&join_args).code == Some(0)
    }

    fn daemon(&self, index: usize) -> MutexGuard<'_, Option<Daemon<'a>>> {
        self.daemons[index].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the faulty disk and the index of its manager.
    pub fn disk(&self) -> (usize, &BadDisk) {
        (self.disk.0, &self.disk.1)
    }

    fn disk_of(&self, index: usize) -> Option<&BadDisk> {
        (self.disk.0 == index).then_some(&self.disk.1)
    }

    fn node(&self, index: usize) -> &'a Node {
        self.nodes.get(index).unwrap_or(self.guest)
    }

    /// Clears any faults on a manager's disk, and starts the manager if it is not running.
    pub fn start(&self, index: usize) {
        let mut daemon = self.daemon(index);
        if let Some(disk) = self.disk_of(index) {
            disk.set(|faults| faults.heal());
        }
        if daemon.as_mut().is_some_and(Daemon::has_exited) {
            *daemon = None;
            self.discard_unflushed(index);
        }
        if daemon.is_none() {
            let spawned = Daemon::spawn(self.node(index), self.node(index).cofferd());
            self.proxies.set_pid(index, Some(spawned.pid()));
            *daemon = Some(spawned.wait_until_ready());
        }
    }

    fn discard_unflushed(&self, index: usize) {
        if let Some(disk) = self.disk_of(index) {
            disk.power_on(&mut self.rng.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Kills a manager with SIGKILL. If the manager uses the faulty disk, also simulates a power
    /// loss on that disk.
    pub fn kill(&self, index: usize) {
        self.proxies.set_pid(index, None);
        let Some(daemon) = self.daemon(index).take() else { return };
        daemon.signal(Signal::KILL);
        if let Some(disk) = self.disk_of(index) {
            disk.power_off();
        }
        daemon.kill();
        self.discard_unflushed(index);
    }

    /// Stops a manager with SIGTERM and waits for it to exit.
    pub fn stop(&self, index: usize) {
        let mut daemon = self.daemon(index);
        if let Some(disk) = self.disk_of(index) {
            disk.set(|faults| faults.heal());
        }
        if daemon.as_mut().is_some_and(Daemon::has_exited) {
            *daemon = None;
            return self.discard_unflushed(index);
        }
        if let Some(daemon) = daemon.take() {
            daemon.signal(Signal::CONT);
            daemon.stop_with(Signal::TERM);
        }
        self.proxies.set_pid(index, None);
    }

    /// Sends a signal to a manager if it is running.
    pub fn signal(&self, index: usize, signal: Signal) {
        if let Some(daemon) = self.daemon(index).as_ref() {
            daemon.signal(signal);
        }
    }

    /// Changes the proxy rule for traffic from one manager to another.
    pub fn update_rule(&self, from: usize, to: usize, change: impl Fn(&mut Rule)) {
        self.proxies.change(|rules| change(&mut rules[from][to]));
    }

    /// Clears all faults and starts every manager.
    pub fn heal(&self) {
        self.proxies.heal();
        for index in 0..self.nodes.len() {
            self.signal(index, Signal::CONT);
            faketime::step(&self.nodes[index], 0);
            self.start(index);
        }
    }

    /// Returns the leader, as reported by the running managers.
    pub fn leader(&self) -> Option<usize> {
        let nodes: Vec<&Node> = self.nodes.iter().collect();
        coffer_tests::cluster::find_leader(&nodes)
    }

    /// Waits until every manager serves a linearizable read.
    pub fn wait_until_recovered(&self) {
        for node in self.nodes {
            wait_until("every manager serves reads", || {
                node.coffer(&["config", "ls"]).code == Some(0)
            });
        }
    }
}
