//! Tests autolock: what a locked manager's disk contains, what the manager serves, and how it is
//! unlocked.

mod disk;
mod locked;
mod pending;
mod several;

use std::fs;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use coffer_core::keys::unlock::UnlockKey;
use coffer_storage::disk_key::{self, DiskKey};
use coffer_tests::wait::WAIT_TIMEOUT;
use coffer_tests::{Node, Run, wait_until};

const LOCKED: &str =
    "this manager is locked: give it the cluster's unlock key with 'coffer cluster unlock'";

/// Extracts the unlock key from a command's output.
#[track_caller]
fn extract_unlock_key(output: &str) -> String {
    let line = output.lines().find_map(|line| line.trim().strip_prefix("SWMKEY-1-"));
    format!("SWMKEY-1-{}", line.unwrap_or_else(|| panic!("no unlock key in {output:?}")))
}

/// Enables autolock and returns the key. Any notes from the daemon go to stderr.
#[track_caller]
fn enable_autolock(node: &Node) -> String {
    let run = node.coffer(&["cluster", "update", "--autolock=true"]);
    assert_eq!(run.code, Some(0), "{run:?}");
    assert!(run.stdout.starts_with("Cluster updated.\nTo unlock a cluster manager"), "{run:?}");
    extract_unlock_key(&run.stdout)
}

/// Submits an unlock key, after waiting for the delay that the daemon imposes following a wrong
/// key.
fn try_unlock(node: &Node, key: &str) -> Run {
    let mut last_run = None;
    wait_until("another key may be tried", || {
        let run = node.coffer_with_input(&["cluster", "unlock"], format!("{key}\n").as_bytes());
        let is_early = run.stderr.contains("was tried a moment ago");
        last_run = Some(run);
        !is_early
    });
    last_run.expect("at least one attempt was made")
}

#[track_caller]
fn unlock(node: &Node, key: &str) {
    assert_eq!(try_unlock(node, key).assert_ok(), "");
}

fn disk_key_file(node: &Node) -> Vec<u8> {
    fs::read(node.state_dir().join("cluster").join(disk_key::NAME)).expect("there is a cluster")
}

/// Returns the version of the unlock key that protects a node's disk.
fn lock_version(node: &Node) -> Option<u32> {
    DiskKey::lock_version(&disk_key_file(node)).expect("the file is intact")
}

fn parse_unlock_key(key: &str) -> UnlockKey {
    UnlockKey::parse(key).unwrap_or_else(|_| panic!("not an unlock key"))
}

fn is_locked(node: &Node) -> bool {
    let status = node.coffer(&["status", "--format", "json"]).stdout;
    status.contains("\"Locked\":true")
}

/// Sends a request to Docker's API without reading the response.
fn docker_send(node: &Node, request: &str, body: &str) -> UnixStream {
    let mut connection = UnixStream::connect(node.socket()).unwrap();
    connection.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let length = body.len();
    let request = format!("{request} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{body}");
    connection.write_all(request.as_bytes()).unwrap();
    connection
}

/// Sends a request to Docker's API and returns the whole response.
fn docker(node: &Node, request: &str, body: &str) -> String {
    let mut response = String::new();
    docker_send(node, request, body).read_to_string(&mut response).unwrap();
    response
}

/// Returns the HTTP request line for a swarm update, using the swarm's current version number.
fn docker_update(node: &Node, query: &str) -> String {
    let response = docker(node, "GET /swarm", "");
    let (_, index) =
        response.split_once(r#""Version":{"Index":"#).expect("the response has a version");
    let index: String = index.chars().take_while(char::is_ascii_digit).collect();
    format!("POST /swarm/update?version={index}{query}")
}

/// Runs a command whose standard output cannot be written. Asserts that it fails, and returns its
/// standard error.
#[track_caller]
pub(crate) fn run_with_closed_stdout(node: &Node, args: &[&str]) -> String {
    // Use a socket that is shut down for reading. A closed pipe would be unreliable, because a
    // process that another test is starting could inherit its read end.
    let (reader, writer) = UnixStream::pair().unwrap();
    reader.shutdown(std::net::Shutdown::Read).unwrap();
    let output =
        node.coffer_command(args).stdout(std::os::fd::OwnedFd::from(writer)).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}
