//! The cluster under test. Each manager is behind a proxy and can be restarted at any time, and one
//! has a faulty disk. An extra guest manager repeatedly joins and leaves.

use std::sync::{Mutex, MutexGuard, PoisonError};

use coffer_tests::disk::random::SeededRng;
use coffer_tests::node::own_address;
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
    let prepared = |node: Node| {
        let node = node.with_address().behind(&own_address()).with_log_segments_of(1 << 20);
        let environment = faketime::environment(&node);
        node.with_environment(environment)
    };
    (0..=COUNT).map(|_| prepared(Node::for_test())).collect()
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
        let bad = rng.below(nodes.len());
        let disk = (bad, BadDisk::under(&nodes[bad]));
        let rng = Mutex::new(rng);
        let ring = Self { nodes, guest, daemons, proxies, disk, rng };
        for (at, node) in nodes.iter().enumerate() {
            ring.start(at);
            if at == 0 {
                node.coffer(&["cluster", "init"]).assert_ok();
            } else {
                ring.join(node);
            }
        }
        ring.start(nodes.len());
        ring
    }

    /// Joins a node to the cluster through the first manager. Returns whether the join succeeded.
    pub fn join(&self, node: &Node) -> bool {
        let output = self.nodes[0].coffer(&["cluster", "join-token", "-q", "manager"]);
        let proxy_addr = self.nodes[0].advertised().expect("the node has an address");
        let join = ["cluster", "join", "--token", output.stdout.trim(), proxy_addr];
        output.code == Some(0) && node.coffer(&join).code == Some(0)
    }

    fn daemon(&self, at: usize) -> MutexGuard<'_, Option<Daemon<'a>>> {
        self.daemons[at].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the faulty disk and the index of its manager.
    pub fn disk(&self) -> (usize, &BadDisk) {
        (self.disk.0, &self.disk.1)
    }

    fn disk_of(&self, at: usize) -> Option<&BadDisk> {
        (self.disk.0 == at).then_some(&self.disk.1)
    }

    fn node(&self, at: usize) -> &'a Node {
        self.nodes.get(at).unwrap_or(self.guest)
    }

    /// Clears any faults on a manager's disk, and starts the manager if it is not running.
    pub fn start(&self, at: usize) {
        let mut daemon = self.daemon(at);
        if let Some(disk) = self.disk_of(at) {
            disk.set(|faults| faults.heal());
        }
        if daemon.as_mut().is_some_and(Daemon::has_exited) {
            *daemon = None;
            self.forget_unflushed(at);
        }
        if daemon.is_none() {
            let started = Daemon::spawn(self.node(at), self.node(at).cofferd());
            self.proxies.set_pid(at, Some(started.pid()));
            *daemon = Some(started.ready());
        }
    }

    fn forget_unflushed(&self, at: usize) {
        if let Some(disk) = self.disk_of(at) {
            disk.power_on(&mut self.rng.lock().unwrap_or_else(PoisonError::into_inner));
        }
    }

    /// Kills a manager with SIGKILL. If the manager uses the faulty disk, also simulates a power
    /// loss on that disk.
    pub fn kill(&self, at: usize) {
        self.proxies.set_pid(at, None);
        let Some(daemon) = self.daemon(at).take() else { return };
        daemon.signal(Signal::KILL);
        if let Some(disk) = self.disk_of(at) {
            disk.power_off();
        }
        daemon.kill();
        self.forget_unflushed(at);
    }

    /// Stops a manager with SIGTERM and waits for it to exit.
    pub fn end(&self, at: usize) {
        let mut daemon = self.daemon(at);
        if let Some(disk) = self.disk_of(at) {
            disk.set(|faults| faults.heal());
        }
        if daemon.as_mut().is_some_and(Daemon::has_exited) {
            *daemon = None;
            return self.forget_unflushed(at);
        }
        if let Some(daemon) = daemon.take() {
            daemon.signal(Signal::CONT);
            daemon.stop_with(Signal::TERM);
        }
        self.proxies.set_pid(at, None);
    }

    /// Sends a signal to a manager if it is running.
    pub fn signal(&self, at: usize, signal: Signal) {
        if let Some(daemon) = self.daemon(at).as_ref() {
            daemon.signal(signal);
        }
    }

    /// Changes the proxy rule for traffic from one manager to another.
    pub fn rule(&self, from: usize, to: usize, change: impl Fn(&mut Rule)) {
        self.proxies.change(|rules| change(&mut rules[from][to]));
    }

    /// Clears all faults and starts every manager.
    pub fn heal(&self) {
        self.proxies.heal();
        for at in 0..self.nodes.len() {
            self.signal(at, Signal::CONT);
            faketime::step(&self.nodes[at], 0);
            self.start(at);
        }
    }

    /// Returns the leader, as reported by the running managers.
    pub fn leader(&self) -> Option<usize> {
        let nodes: Vec<&Node> = self.nodes.iter().collect();
        coffer_tests::cluster::leader_of(&nodes)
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
