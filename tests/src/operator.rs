//! A non-root user who has access to a manager's socket.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::thread;

use rustix::process::{Gid, Uid};
use rustix::thread::{set_thread_gid, set_thread_uid};

use crate::binaries;
use crate::node::Node;
use crate::run::Run;

const OPERATOR_UID: u32 = 61_239;

/// An unprivileged local user on a manager. The test must run as root to switch to this user.
pub struct Operator<'a> {
    node: &'a Node,
    coffer: PathBuf,
}

impl<'a> Operator<'a> {
    pub fn new(node: &'a Node) -> Self {
        let set_mode = |path, mode| {
            fs::set_permissions(path, PermissionsExt::from_mode(mode))
                .expect("the test should own the path")
        };
        set_mode(node.run_dir(), 0o711);
        set_mode(node.socket(), 0o666);
        Self { node, coffer: binaries::install_binaries(node.scratch()).0 }
    }

    /// Gives the socket's group the roles `developer` and `operator`.
    pub fn with_roles(self) -> Self {
        for role in ["developer", "operator"] {
            let grant = ["access", "grant", "--yes", "local:coffer", role, "*"];
            self.node.coffer(&grant).assert_success();
        }
        self
    }

    pub fn coffer(&self, args: &[&str]) -> Run {
        self.coffer_with_input(args, b"")
    }

    pub fn coffer_with_input(&self, args: &[&str], input: &[u8]) -> Run {
        let mut command = self.node.coffer_at(&self.coffer, args);
        Run::execute(command.uid(OPERATOR_UID).gid(OPERATOR_UID), input)
    }

    /// Runs `work` as this user on a new thread. This works because Linux credentials are per
    /// thread.
    pub fn run_as<T: Send>(&self, work: impl FnOnce(&Node) -> T + Send) -> T {
        thread::scope(|scope| {
            let handle = scope.spawn(|| {
                set_thread_gid(Gid::from_raw(OPERATOR_UID))
                    .expect("root can change thread credentials");
                set_thread_uid(Uid::from_raw(OPERATOR_UID))
                    .expect("root can change thread credentials");
                work(self.node)
            });
            handle.join().expect("the operator's thread should not panic")
        })
    }
}
