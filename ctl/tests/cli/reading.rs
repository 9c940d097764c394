//! Tests for `secret read`, `secret edit`, `exec` and `export`, using the fake daemon.

use std::fs;
use std::io::Read as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::Command;

use crate::fake::Fake;
use crate::support::{Run, Scratch, coffer, run};
use crate::verbs::{failed_run, successful_run};

/// Starts a fake daemon that has the given secrets.
fn fake_with(secrets: &[(&str, &[u8])]) -> Fake {
    let fake = Fake::start();
    for (name, value) in secrets {
        fake.stdout_of(&["secret", "create", name, "-"], value);
    }
    fake
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).expect("the file should exist").permissions().mode() & 0o777
}

#[test]
fn read_writes_exact_bytes_to_pipe_or_private_file() {
    let fake = fake_with(&[("a", b"one")]);
    let scratch = Scratch::new();
    fake.stdout_of(&["secret", "rotate", "a", "-"], b"two\0");
    assert_eq!(fake.stdout_of(&["secret", "read", "a"], b""), "two\0");
    let file = scratch.file("open", b"a longer text that everybody may read");
    fake.stdout_of(&["secret", "read", "a@previous", "-o", file.to_str().unwrap()], b"");
    assert_eq!((fs::read(&file).unwrap(), mode(&file)), (b"one".to_vec(), 0o600));
    let link = scratch.path("link");
    symlink(&file, &link).unwrap();
    let message = format!("cannot write {}: it is not a regular file\n", link.display());
    let run = fake.run(&["secret", "read", "a", "-o", link.to_str().unwrap()], b"");
    assert_eq!(run, failed_run("", &message));
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn read_to_terminal_requires_show() {
    let fake = fake_with(&[("a", b"horse\x1b[2J")]);
    let terminal_output = |flag: &str| {
        let coffer = env!("CARGO_BIN_EXE_coffer");
        let socket = fake.socket();
        let line = format!("'{coffer}' -H 'unix://{}' secret read a {flag}", socket.display());
        let mut script = Command::new("script");
        script.env("NO_COLOR", "1");
        script.args(["-qec", &line, "/dev/null"]);
        run(script, b"").stdout
    };
    assert!(
        terminal_output("").starts_with("refusing to print a secret to the terminal; add --show")
    );
    assert_eq!(terminal_output("--show"), "horse [2J\r\n");
}

/// Runs `coffer secret edit a` with a shell command as the editor.
fn edit(fake: &Fake, editor: &str) -> Run {
    let mut command = coffer();
    command.args(["secret", "edit", "a", "-H"]).arg(format!("unix://{}", fake.socket().display()));
    command.env_remove("VISUAL").env("EDITOR", editor);
    run(command, b"")
}

#[test]
fn secret_edit_uses_tmpfs_and_adds_no_newline() {
    let fake = fake_with(&[("a", b"one")]);
    assert_eq!(edit(&fake, "echo two >"), successful_run("a version 2\n"));
    assert_eq!(fake.state().secrets["a"].values[&2], b"two");
    let unchanged = "a already has this value: nothing was changed\n";
    assert_eq!(edit(&fake, "echo two >"), successful_run(unchanged));
    assert_eq!(edit(&fake, "stat -f -c %T"), successful_run(&format!("tmpfs\n{unchanged}")));
}

#[test]
fn edit_file_is_removed_after_sigquit() {
    let fake = fake_with(&[("a", b"one")]);
    let run = edit(&fake, "kill -QUIT $PPID; echo");
    let file = Path::new(run.stdout.lines().next().unwrap());
    assert!(file.ends_with("a") && !file.exists(), "{run:?}");
}

#[test]
fn conflicting_secret_edit_is_discarded() {
    let fake = fake_with(&[("a", b"one")]);
    let coffer = env!("CARGO_BIN_EXE_coffer");
    let socket = fake.socket();
    let rotate_command =
        format!("printf other | '{coffer}' -H 'unix://{}' secret rotate a -", socket.display());
    let run = edit(&fake, &format!("{rotate_command} >/dev/null && printf mine >\"$1\" && echo"));
    assert_eq!(run.stderr, "update out of sequence\n");
    let file = Path::new(run.stdout.trim());
    assert!(file.ends_with("a") && !file.parent().unwrap().exists(), "{}", run.stdout);
    assert_eq!(fake.state().secrets["a"].values.len(), 2);
}

#[test]
fn exec_sets_variables_and_forwards_exit_code() {
    let fake = fake_with(&[("a", b"1"), ("b", b"2 2"), ("c", b"3"), ("zero", b"\0")]);
    let exec = |line: &str, script: &str| {
        fake.run(&[line.split(' ').collect(), vec![script]].concat(), b"")
    };
    let exec_line = "exec --secret A=a --secret B=b@1 --secret C=c -- sh -c";
    let expected = Run { code: Some(7), ..successful_run("1,2 2,3\n") };
    assert_eq!(exec(exec_line, "echo \"$A,$B,$C\"; exit 7"), expected);
    for (line, code, text) in [
        ("exec --secret A=a --", 127, "cannot run /nowhere: no such file"),
        ("exec --secret A=a --secret A=b --", 1, "the variable A is specified more than once"),
        ("exec --secret A=zero --", 1, "the value of zero contains a NUL byte"),
        ("exec --secret A=none --", 1, "secret none not found"),
        ("exec --secret a --", 125, "expected VARIABLE=SECRET"),
        ("exec --secret A=a@ --", 125, "expected SECRET or SECRET@VERSION"),
    ] {
        let run = exec(line, "/nowhere");
        assert!(run.code == Some(code) && run.stderr.contains(text), "{line}: {run:?}");
    }
}

#[test]
fn export_round_trips_through_age_tar_and_import() {
    let large = vec![7; 70_000];
    let values: [(&str, &[u8]); 3] = [("s-a", b"1"), ("s-b", &[0xff; 512]), ("s-c", &large)];
    let fake = fake_with(&values);
    let scratch = Scratch::new();
    fake.stdout_of(&["secret", "create", "other", "-"], b"x");
    #[expect(deprecated, reason = "the `age` of LTS distributions has only X25519 keys")]
    let identity = age::x25519::Identity::generate();
    let file = scratch.path("export");
    let recipient = identity.to_public().to_string();
    let path = file.to_str().unwrap();
    let stdout = fake.stdout_of(&["export", "-r", &recipient, "-o", path, "-f", "name=s-"], b"");
    assert_eq!((stdout, mode(&file)), (format!("Exported 3 secrets to {path}.\n"), 0o600));
    let decryptor = age::Decryptor::new(fs::File::open(&file).unwrap()).unwrap();
    let (mut archive, key): (_, &dyn age::Identity) = (Vec::new(), &identity);
    decryptor.decrypt([key].into_iter()).unwrap().read_to_end(&mut archive).unwrap();
    let dir = scratch.path("opened");
    let mut tar = Command::new("tar");
    fs::create_dir(&dir).unwrap();
    tar.arg("-xC").arg(&dir);
    assert_eq!(run(tar, &archive), successful_run(""));
    let destination = Fake::start();
    destination.stdout_of(&["import", "dir", dir.to_str().unwrap()], b"");
    let state = destination.state();
    let imported =
        state.secrets.iter().map(|(name, secret)| (name.as_str(), &secret.values[&1][..]));
    assert!(imported.eq(values));
}

#[test]
fn failed_export_creates_and_overwrites_nothing() {
    let fake = fake_with(&[("a", b"1"), ("b", b"2")]);
    let scratch = Scratch::new();
    #[expect(deprecated, reason = "the `age` of LTS distributions has only X25519 keys")]
    let recipient = age::x25519::Identity::generate().to_public().to_string();
    let new = scratch.path("new");
    let old = scratch.file("old", b"old");
    for (recipient, file, names, text) in [
        (recipient.as_str(), &new, &["a", "b", "none"][..], "secret none not found"),
        (&recipient, &new, &["a", "A"], "secret a is listed more than once"),
        (&recipient, &old, &[], "file exists"),
        ("AGE-SECRET-KEY-1X", &new, &[], "recipient 1 is not an age public key"),
    ] {
        let export = ["export", "-r", recipient, "-o", file.to_str().unwrap()];
        let run = fake.run(&[&export, names].concat(), b"");
        assert!(run.code == Some(1) && run.stderr.contains(text), "{text}: {run:?}");
        assert!(!new.exists() && fs::read(&old).unwrap() == b"old", "{text}");
    }
}
