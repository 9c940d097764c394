//! End-to-end backup tests: saving from a running cluster, verifying, and restoring onto an empty
//! node. A rejected backup must change nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use coffer_tests::{Node, Run, binaries, wait_until};
use rustix::process::Signal;

use crate::attacks::api::proc_status_kib;

/// Throwaway age keys, used only by tests.
pub(crate) const IDENTITY: &str =
    "AGE-SECRET-KEY-1QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSWPC8QURSKMP32K";
pub(crate) const RECIPIENT: &str = "age1zwlyl6h27gzv0lfntr7fcqrjrzqazap8sy5zylkxwneh7llf0dksu37mwt";
const OTHER_IDENTITY: &str =
    "AGE-SECRET-KEY-1PYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSTFVYXW";
const REFUSED: &str = "cannot open the backup: ";

fn write_file(node: &Node, name: &str, bytes: &[u8]) -> String {
    let path = node.scratch().path(name);
    fs::write(&path, bytes).unwrap();
    text(&path)
}

fn text(path: &Path) -> String {
    path.to_str().unwrap().to_owned()
}

pub(crate) fn save(node: &Node, name: &str) -> PathBuf {
    let path = node.scratch().path(name);
    node.coffer(&["backup", "save", "-r", RECIPIENT, &text(&path)]).assert_ok();
    path
}

/// Runs a backup command that must fail without output, and returns its error.
#[track_caller]
fn run_expecting_error(node: &Node, verb: &str, key: &str, file: &str) -> String {
    let run = node.coffer(&["backup", verb, "-i", key, file]);
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), ""), "{run:?}");
    run.stderr
}

/// Returns the paths and contents of all files under a directory.
pub(crate) fn dir_contents(dir: &Path) -> Vec<(PathBuf, Option<Vec<u8>>)> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            entries.extend(dir_contents(&path));
            entries.push((path, None));
        } else {
            let bytes = fs::read(&path).unwrap();
            entries.push((path, Some(bytes)));
        }
    }
    entries.sort();
    entries
}

// Covers case 70 in docs/attacks.md.
#[test]
fn restore_recovers_the_whole_cluster_on_an_empty_node() {
    let old = Node::for_test();
    let new = Node::for_test();
    let daemon = old.start_cluster();
    old.create_secret("pw", b"first");
    old.coffer_with_input(&["secret", "rotate", "pw", "-"], b"a secret that comes back")
        .assert_ok();
    old.coffer_with_input(&["config", "create", "motd", "-"], b"a config").assert_ok();
    let create_args = ["service", "create", "-d", "--name", "web", "--secret", "pw", "--secret"];
    let script = format!(
        "cat /run/secrets/pw /run/secrets/old; echo; exec sleep 1000; : {}",
        new.scratch().name()
    );
    let pinned = "source=pw@1,target=old";
    old.coffer(&[&create_args[..], &[pinned, "--", "sh", "-c", &script]].concat()).assert_ok();
    old.coffer(&["cluster", "rotate-keys"]).assert_ok();
    let output_of = |node: &Node, args: &[&str]| node.coffer(args).assert_ok();
    let config = output_of(&old, &["config", "inspect", "motd"]);
    let versions_args = ["secret", "inspect", "--format", "{{json .Versions}}", "pw"];
    let secret = output_of(&old, &versions_args);
    let token = output_of(&old, &["cluster", "join-token", "-q", "manager"]);

    let backup = save(&old, "cluster.age");
    let bytes = fs::read(&backup).unwrap();
    let contains = |text: &[u8]| bytes.windows(text.len()).any(|window| window == text);
    assert!(
        !contains(b"a secret that comes back") && !contains(b"motd"),
        "the backup should be encrypted"
    );
    let key = write_file(&new, "key.txt", IDENTITY.as_bytes());
    let backup = text(&backup);

    let new_daemon = new.start();
    let output = output_of(&new, &["backup", "verify", "-i", &key, &backup]);
    assert!(output.contains("Holds       1 secret, 1 config, 1 service, 1 node"), "{output}");
    assert!(output.contains("intact; 3 values decrypted"), "{output}");
    let json = output_of(&new, &["backup", "inspect", "--format", "json", "-i", &key, &backup]);
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((&json["RecoveryEpoch"], &json["Secrets"]), (&1.into(), &1.into()), "{json}");
    let output = output_of(&new, &["backup", "restore", "-i", &key, &backup]);
    assert!(
        output.contains("Cluster restored") && output.contains("1 secret, 1 config"),
        "{output}"
    );

    assert_eq!(output_of(&new, &["config", "inspect", "motd"]), config);
    assert_eq!(output_of(&new, &versions_args), secret);
    new.wait_for_logs("web", "a secret that comes backfirst");
    assert_eq!(output_of(&new, &["node", "ls", "-q"]).lines().count(), 1);
    let new_token = output_of(&new, &["cluster", "join-token", "-q", "manager"]);
    assert_ne!(new_token, token, "tokens are new");
    assert_eq!(new_token.split('-').nth(2), token.split('-').nth(2), "the root is the same");
    new.coffer(&["backup", "restore", "-i", &key, &backup])
        .assert_refused("This node is already part of a cluster. Use \"coffer cluster leave\" to leave this cluster and join another one.");

    let calls = |node: &Node| node.coffer(&["audit", "tail", "--format", "{{.Call}}"]).assert_ok();
    wait_until("the audit log records the save", || calls(&old).contains("Backup/Save"));
    wait_until("the audit log records the restore", || calls(&new).contains("Backup/Restore"));

    // The restored cluster behaves like any other. It accepts writes, survives a restart and can be
    // backed up.
    new.create_secret("more", b"more");
    new_daemon.stop();
    let new_daemon = new.start();
    assert_eq!(output_of(&new, &["config", "inspect", "motd"]), config);
    new.wait_for_logs("web", "a secret that comes backfirst");
    save(&new, "again.age");
    new_daemon.stop();
    daemon.stop();
}

// Covers case 70 in docs/attacks.md.
#[test]
fn damaged_or_foreign_backup_is_rejected_without_changes() {
    let old = Node::for_test();
    let new = Node::for_test();
    let daemon = old.start_cluster();
    for n in 0..3 {
        old.coffer_with_input(&["config", "create", &format!("c{n}"), "-"], &[n; 100_000])
            .assert_ok();
    }
    let backup = save(&old, "cluster.age");
    let bytes = fs::read(&backup).unwrap();
    let key = write_file(&new, "key.txt", IDENTITY.as_bytes());
    let other_key = write_file(&new, "other.txt", OTHER_IDENTITY.as_bytes());
    let new_daemon = new.start();
    let before = dir_contents(&new.state_dir());

    const CHUNK_BYTES: usize = (64 << 10) + 16;
    let start = bytes.len() % CHUNK_BYTES;
    let swapped = [
        &bytes[..300],
        &bytes[300 + CHUNK_BYTES..300 + 2 * CHUNK_BYTES],
        &bytes[300..300 + CHUNK_BYTES],
        &bytes[300 + 2 * CHUNK_BYTES..],
    ]
    .concat();
    let mut flipped = bytes.clone();
    flipped[bytes.len() / 2] ^= 1;
    let mut cases = vec![
        ("nothing", Vec::new()),
        ("another file", b"hello".to_vec()),
        ("swapped", swapped),
        ("flipped", flipped),
        ("longer", [bytes.as_slice(), &[0]].concat()),
        ("twice", [bytes.as_slice(), bytes.as_slice()].concat()),
        ("truncated header", bytes[..start.min(100)].to_vec()),
    ];
    cases.extend((1..=bytes.len() >> 16).map(|n| ("cut", bytes[..n << 16].to_vec())));
    assert!(cases.len() > 10, "the backup should span several chunks");
    for (case, bytes) in cases {
        let path = write_file(&new, "damaged.age", &bytes);
        for verb in ["verify", "restore"] {
            let output = run_expecting_error(&new, verb, &key, &path);
            assert!(output.contains(REFUSED), "{case}: {verb}: {output}");
        }
    }
    let output = run_expecting_error(&new, "restore", &other_key, &text(&backup));
    assert!(output.contains("wrong identity or passphrase"), "{output}");
    assert_eq!(dir_contents(&new.state_dir()), before, "nothing was touched");
    let info = new.coffer(&["node", "ls"]);
    assert!(info.stderr.contains("not in a cluster"), "{info:?}");

    // Restoring into an existing cluster also fails. The empty node still accepts a valid backup.
    let output = run_expecting_error(&old, "restore", &key, &text(&backup));
    assert!(output.contains("already part of a cluster"), "{output}");
    assert_eq!(old.coffer(&["config", "ls", "-q"]).assert_ok().lines().count(), 3);
    new.coffer(&["backup", "restore", "-i", &key, &text(&backup)]).assert_ok();
    assert_eq!(new.coffer(&["config", "ls", "-q"]).assert_ok().lines().count(), 3);
    new_daemon.stop();
    daemon.stop();
}

#[test]
#[ignore = "slow: run .ci/run"]
fn follower_saves_backups_and_old_managers_must_rejoin() {
    let first = Node::for_test();
    let second = Node::for_test();
    let new = Node::for_test();
    let first_daemon = first.start_cluster();
    let second_daemon = second.start();
    let join_args = |node: &Node| {
        let output = node.coffer(&["cluster", "join-token", "manager"]).assert_ok();
        let line = output.lines().find(|line| line.contains("cluster join --token")).unwrap();
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        (words[words.len() - 2].clone(), words[words.len() - 1].clone())
    };
    let (old_token, addr) = join_args(&first);
    second.coffer(&["cluster", "join", "--token", &old_token, &addr]).assert_ok();
    first.create_secret("pw", b"value");
    // A follower's backup includes every write that any manager has acknowledged.
    let pass_file = write_file(&new, "pass.txt", b"a passphrase of some length\n");
    let path = text(&new.scratch().path("cluster.age"));
    let output =
        second.coffer(&["backup", "save", "--passphrase-file", &pass_file, &path]).assert_ok();
    assert!(output.contains("1 secret,") && output.contains("2 nodes"), "{output}");
    let new_daemon = new.start();
    let wrong_file = write_file(&new, "wrong.txt", b"another passphrase\n");
    let run = new.coffer(&["backup", "verify", "--passphrase-file", &wrong_file, &path]);
    assert!(run.stderr.contains("wrong identity or passphrase"), "{run:?}");
    let key = write_file(&new, "key.txt", IDENTITY.as_bytes());
    let output = run_expecting_error(&new, "verify", &key, &path);
    assert!(output.contains("encrypted with a passphrase"), "{output}");
    new.coffer(&["backup", "restore", "--passphrase-file", &pass_file, &path]).assert_ok();

    // The old cluster keeps running. Neither cluster knows about the other.
    assert_eq!(new.coffer(&["node", "ls", "-q"]).assert_ok().lines().count(), 1);
    first.create_secret("later", b"value");
    assert_eq!(new.coffer(&["secret", "ls", "-q"]).assert_ok().lines().count(), 1);
    let (token, addr) = join_args(&new);
    second.coffer(&["cluster", "leave", "--force"]).assert_ok();
    let run = second.coffer(&["cluster", "join", "--token", &old_token, &addr]);
    assert!(run.stderr.contains("A valid join token is necessary"), "{run:?}");
    second.coffer(&["cluster", "join", "--token", &token, &addr]).assert_ok();
    wait_until("the manager has rejoined as a new node", || {
        second.coffer(&["node", "ls", "-q"]).stdout.lines().count() == 2
    });
    assert_eq!(second.coffer(&["secret", "ls", "-q"]).assert_ok().lines().count(), 1);
    second_daemon.stop();
    new_daemon.stop();
    first_daemon.stop();
}

/// Deriving a key from a passphrase is slow by design, and far slower on an overloaded host.
#[test]
#[ignore = "slow: run .ci/run"]
fn save_waits_for_a_slow_key_derivation() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let pass_file = write_file(&node, "pass.txt", b"a passphrase of some length\n");
    let path = text(&node.scratch().path("cluster.age"));
    let before = proc_status_kib(&daemon, "VmHWM");
    let mut save = node.coffer_command(&["backup", "save", "--passphrase-file", &pass_file, &path]);
    let save = save.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    wait_until("scrypt is running", || proc_status_kib(&daemon, "VmHWM") > before + (64 << 10));
    // Pause the daemon for longer than the client's default timeout.
    daemon.signal(Signal::STOP);
    std::thread::sleep(Duration::from_secs(32));
    daemon.signal(Signal::CONT);
    let output = save.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    daemon.stop();
}

#[test]
fn generated_key_pair_encrypts_and_decrypts_a_backup() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let [key, backup] = ["key.txt", "cluster.age"].map(|name| text(&node.scratch().path(name)));
    let client = binaries::install(&binaries::coffer(), node.scratch());
    let mut without_daemon = node.coffer_at(&client, &["backup", "keygen", &key]);
    let keygen = Run::execute(without_daemon.env("PATH", ""), b"");
    assert_eq!(keygen.code, Some(0), "{keygen:?}");
    assert!(keygen.stderr.contains(&key), "{keygen:?}");
    assert_eq!(fs::metadata(&key).unwrap().permissions().mode() & 0o777, 0o600);
    node.coffer(&["backup", "save", "-r", keygen.stdout.trim_end(), &backup]).assert_ok();
    let output = node.coffer(&["backup", "verify", "-i", &key, &backup]).assert_ok();
    assert!(output.contains("Verified    intact"), "{output}");
    node.coffer(&["backup", "keygen", &key])
        .assert_refused(&format!("{key} already exists; nothing was saved"));
    // When the private key goes to stdout, the public key goes to stderr.
    let piped = node.coffer(&["backup", "keygen", "-"]);
    assert!(piped.stdout.contains("\nAGE-SECRET-KEY-1"), "stdout should contain the private key");
    assert!(piped.stderr.starts_with("age1") && piped.stderr.lines().count() == 1);
    daemon.stop();
}

// Covers case 70 in docs/attacks.md.
#[test]
fn invalid_save_request_writes_no_file() {
    let node = Node::for_test();
    let daemon = node.start_cluster();
    let path = text(&node.scratch().path("cluster.age"));
    let short_file = write_file(&node, "short.txt", b"short\n");
    for (args, expected) in [
        (vec!["-r", "age1nonsense"], "recipient 1 is not an age public key"),
        (vec!["--passphrase-file", &short_file], "at least 12 bytes"),
        (vec![], "the passphrase is missing"),
    ] {
        let run = node.coffer(&[&["backup", "save"], args.as_slice(), &[&path]].concat());
        assert_eq!(run.code, Some(1), "{run:?}");
        assert!(run.stderr.contains(expected), "{run:?}");
        assert!(!Path::new(&path).exists() && !Path::new(&format!("{path}.part")).exists());
    }
    save(&node, "cluster.age");
    let run = node.coffer(&["backup", "save", "-r", RECIPIENT, &path]);
    run.assert_refused(&format!("{path} already exists; nothing was saved"));
    daemon.stop();
    // A node that is not in a cluster has nothing to save.
    let empty = Node::for_test();
    let daemon = empty.start();
    let run = empty.coffer(&["backup", "save", "-r", RECIPIENT, &path.replace(".age", ".2")]);
    assert!(run.stderr.contains("not in a cluster"), "{run:?}");
    daemon.stop();
}

mod certificates;
mod locked;
pub(crate) mod released;
mod scheduled;
mod secrets;
