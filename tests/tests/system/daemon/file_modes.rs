//! Checks that the daemon's files are private regardless of the umask it inherits.

use std::fs;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;

use coffer_tests::{Daemon, Node};

// Covers case 36 in docs/attacks.md.
#[test]
fn files_are_private_with_a_permissive_umask() {
    check_modes_with_umask("000");
}

// Covers case 36 in docs/attacks.md.
#[test]
fn files_are_private_with_a_restrictive_umask() {
    check_modes_with_umask("077");
}

fn check_modes_with_umask(umask: &str) {
    let node = Node::for_test();
    let daemon = Daemon::start(&node, under_umask(umask, &node.cofferd()));
    node.coffer(&["cluster", "init"]).assert_ok();
    node.create_secret("pw", b"value");
    node.create_service("web", &["pw"], "umask; exec sleep 1000");
    node.wait_for_logs("web", "0022");
    assert_all_private(&node);
    daemon.kill();
    let daemon = Daemon::start(&node, under_umask(umask, &node.cofferd()));
    assert_all_private(&node);
    daemon.stop();
}

/// Wraps a command in a shell that sets the umask.
fn under_umask(umask: &str, command: &Command) -> Command {
    let mut shell = coffer_tests::node::clean_command(Path::new("sh"));
    shell.args(["-c", &format!("umask {umask}; exec \"$0\" \"$@\"")]);
    shell.arg(command.get_program()).args(command.get_args());
    shell
}

fn assert_all_private(node: &Node) {
    let mut count = 0;
    let mut pending = vec![node.state_dir(), node.run_dir()];
    while let Some(path) = pending.pop() {
        let metadata = fs::symlink_metadata(&path).unwrap();
        let mode = metadata.permissions().mode() & 0o7777;
        let kind = metadata.file_type();
        let allowed: &[u32] = match () {
            // If the group `coffer` exists, it may traverse this directory to reach the socket.
            () if path == node.run_dir() => &[0o700, 0o710],
            () if kind.is_dir() => &[0o700],
            () if kind.is_socket() => &[0o600, 0o660],
            () => &[0o600],
        };
        assert!(allowed.contains(&mode), "{}: {mode:04o}", path.display());

        count += 1;
        if kind.is_dir() {
            pending.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
    }

    let expected: [PathBuf; 3] =
        ["disk.key", "node", "keyring"].map(|name| node.state_dir().join("cluster").join(name));
    assert!(expected.iter().all(|path| path.exists()) && count > expected.len());
}
