//! Tests for secret and config versions, using the fake daemon.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use coffer_proto::ErrorReason;
use tonic::Status;

use crate::fake::Fake;
use crate::support::{Run, Scratch, coffer, run};
use crate::verbs::{failed_run, successful_run};

const CLASSES: [&str; 2] = ["secret", "config"];

impl Fake {
    /// Runs a command, asserts that it succeeds, and returns its standard output.
    pub(crate) fn stdout_of(&self, args: &[&str], input: &[u8]) -> String {
        let run = self.run(args, input);
        assert_eq!((run.code, run.stderr.as_str()), (Some(0), ""), "{args:?}");
        run.stdout
    }

    /// Marks `version` as being used by two tasks of the `web` service.
    fn mark_in_use(&self, class: &str, name: &str, version: u32) {
        let mut state = self.state();
        let objects = if class == "secret" { &mut state.secrets } else { &mut state.configs };
        objects.get_mut(name).expect("the object should exist").holders =
            vec![(version, "web".to_owned(), 2)];
    }

    fn versions(&self, class: &str, name: &str) -> String {
        self.stdout_of(&[class, "versions", "--format", "{{.Version}} {{.Labels}}", name], b"")
    }
}

#[test]
fn config_inspect_includes_value() {
    let fake = Fake::start();
    let text = b"port = 80\n\xff";
    fake.stdout_of(&["config", "create", "-l", "env=prod", "web", "-"], text);
    let data = fake.stdout_of(&["config", "inspect", "-f", "{{.Spec.Data}}", "web"], b"");
    assert_eq!(data, "cG9ydCA9IDgwCv8=\n");
    let pretty = fake.stdout_of(&["config", "inspect", "--pretty", "WEB"], b"");
    assert!(pretty.starts_with("ID:\t\t\t0000000000000000000000000\nName:\t\t\tweb\n"), "{pretty}");
    assert!(
        pretty.ends_with("utc\nVersions:\n - 1 (current)\nData:\nport = 80\n\u{fffd}\n"),
        "{pretty}"
    );
    let list = fake.stdout_of(&["config", "ls"], b"");
    assert!(list.starts_with("ID                          NAME      CREATED"), "{list}");
    let not_found = "config none not found\n";
    assert_eq!(fake.run(&["config", "rm", "none", "web"], b""), failed_run("web\n", not_found));
    assert!(fake.state().configs.is_empty());
}

#[test]
fn maximum_size_config_round_trips() {
    let fake = Fake::start();
    let largest = vec![b'x'; 1_023_999];
    fake.stdout_of(&["config", "create", "big", "-"], &largest);
    assert!(fake.state().configs["big"].values[&1] == largest);
    let pretty = fake.stdout_of(&["config", "inspect", "--pretty", "big"], b"");
    assert!(pretty.len() > largest.len());
}

#[test]
fn daemon_rejects_unknown_filter() {
    let fake = Fake::start();
    for (class, key) in [("secret", "bogus"), ("config", "bogus"), ("config", "names")] {
        let run = fake.run(&[class, "ls", "-f", &format!("{key}=x")], b"");
        let text = format!("invalid filter '{key}'\n");
        assert_eq!(run, failed_run("", &text), "{class}");
    }
}

#[test]
fn from_dir_creates_one_object_per_regular_file() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    scratch.file("b-key", b"second");
    scratch.file("a-key", b"first");
    fs::create_dir(scratch.path("folder")).unwrap();
    symlink("a-key", scratch.path("link")).unwrap();
    let dir = scratch.path("").display().to_string();
    for class in CLASSES {
        let create_args =
            [class, "create", "--from-dir", &dir, "-l", "x=y", "--version-limit", "3"];
        let ids = "0000000000000000000000000\n0000000000000000000000001\n";
        assert_eq!(fake.run(&create_args, b""), successful_run(ids), "{class}");
    }
    let state = fake.state();
    for objects in [&state.secrets, &state.configs] {
        let names: Vec<_> = objects.keys().map(String::as_str).collect();
        assert_eq!(names, ["a-key", "b-key"]);
        assert_eq!(objects["a-key"].values[&1], b"first");
        assert!(objects.values().all(|stored| stored.version_limit == 3));
        assert!(objects.values().all(|stored| stored.spec.labels["x"] == "y"));
    }
}

#[test]
fn from_dir_is_atomic() {
    let fake = Fake::start();
    fake.stdout_of(&["secret", "create", "b", "-"], b"v");
    let scratch = Scratch::new();
    scratch.file("a", b"v");
    scratch.file("b", b"v");
    let dir = scratch.path("").display().to_string();
    let run = fake.run(&["secret", "create", "--from-dir", &dir], b"");
    assert_eq!(run, failed_run("", "secret b already exists\n"));
    assert_eq!(fake.state().secrets.len(), 1);
}

/// Creates a directory with files of the given sizes.
fn dir_with_files(scratch: &Scratch, name: &str, sizes: &[usize]) -> String {
    fs::create_dir(scratch.path(name)).expect("create the directory");
    for (number, size) in sizes.iter().enumerate() {
        scratch.file(&format!("{name}/{number}"), &vec![b'x'; *size]);
    }
    scratch.path(name).display().to_string()
}

#[test]
fn from_dir_rejects_missing_or_empty_input() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let missing_dir = scratch.path("none").display().to_string();
    let [empty_dir, with_empty_file] = [("empty", &[][..]), ("hole", &[5, 0])]
        .map(|(name, sizes)| dir_with_files(&scratch, name, sizes));
    for (dir, expected) in [
        (
            &missing_dir,
            format!("cannot read the directory {missing_dir}: no such file or directory\n"),
        ),
        (&empty_dir, format!("{empty_dir} contains no regular files\n")),
        (&with_empty_file, format!("error reading from {with_empty_file}/1: data is empty\n")),
    ] {
        let run = fake.run(&["secret", "create", "--from-dir", dir], b"");
        assert_eq!(run, failed_run("", &expected), "{dir}");
    }
    assert!(fake.state().secrets.is_empty());
}

#[test]
fn oversized_directory_error_includes_size() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let large_dir = dir_with_files(&scratch, "large", &[500_000; 9]);
    let text = format!(
        "the files in {large_dir} total 4500000 bytes, but the limit per request is 4194304 (4 MiB); nothing was created\n"
    );
    let run = fake.run(&["secret", "create", "--from-dir", &large_dir], b"");
    assert_eq!(run, failed_run("", &text));
    // The values alone fill the request exactly, leaving no room for names and framing.
    let full_dir = dir_with_files(&scratch, "close", &[&[500_000; 8][..], &[194_304]].concat());
    let text = "the request is 4194439 bytes, but the limit is 4194304 (4 MiB); nothing was sent. Split the values across several commands\n";
    let run = fake.run(&["secret", "create", "--from-dir", &full_dir], b"");
    assert_eq!(run, failed_run("", text));
    assert!(fake.state().secrets.is_empty());
}

#[test]
fn rotate_activates_new_version_immediately() {
    let fake = Fake::start();
    for class in CLASSES {
        fake.stdout_of(&[class, "create", "a", "-"], b"one");
        assert_eq!(
            fake.stdout_of(&[class, "rotate", "--label", "blue", "a", "-"], b"two"),
            "a version 2\n"
        );
        assert_eq!(fake.versions(class, "a"), "2 blue,current\n1 previous\n");
    }
    let state = fake.state();
    assert_eq!(
        (&state.secrets["a"].values[&2], &state.configs["a"].values[&2]),
        (&b"two".to_vec(), &b"two".to_vec())
    );
}

#[test]
fn unchanged_value_creates_no_version_by_default() {
    let fake = Fake::start();
    for class in CLASSES {
        fake.stdout_of(&[class, "create", "a", "-"], b"one");
        for (flags, expected) in [
            (&[][..], "a already has this value: nothing was changed\n"),
            (&["--force"], "a version 2\n"),
            (&["--label", "blue"], "a version 3\n"),
            (&["--activate=false"], "a version 4\n"),
        ] {
            let rotate_args = [&[class, "rotate"], flags, &["a", "-"]].concat();
            assert_eq!(fake.stdout_of(&rotate_args, b"one"), expected, "{flags:?}");
        }
    }
}

/// Runs `coffer config edit web` with a shell command as the editor.
fn edit(fake: &Fake, editor: &str) -> Run {
    let mut command = coffer();
    command.args(["config", "edit", "web", "-H"]);
    command.arg(format!("unix://{}", fake.socket().display()));
    command.env_remove("VISUAL").env("EDITOR", editor);
    run(command, b"")
}

#[test]
fn config_edit_saves_private_file_as_new_version() {
    let fake = Fake::start();
    fake.stdout_of(&["config", "create", "web", "-"], b"port = 80\nhost = a\n");
    assert_eq!(edit(&fake, "sed -i s/80/8080/"), successful_run("web version 2\n"));
    assert_eq!(fake.state().configs["web"].values[&2], b"port = 8080\nhost = a\n");
    let stdout = edit(&fake, "stat -c '%a %n'").stdout;
    let (stat_line, rest) = stdout.split_once('\n').unwrap();
    assert_eq!(rest, "web already has this value: nothing was changed\n");
    let path = Path::new(stat_line.strip_prefix("600 ").expect("the file should have mode 600"));
    assert!(path.ends_with("web") && !path.parent().unwrap().exists(), "{stat_line}");
    let message = "the editor 'false' failed (exit status: 1): nothing was changed; \
                   set EDITOR to use another one\n";
    assert_eq!(edit(&fake, "false"), failed_run("", message));
    assert_eq!(fake.state().configs["web"].values.len(), 2);
}

#[test]
fn conflicting_config_edit_is_kept() {
    let fake = Fake::start();
    fake.stdout_of(&["config", "create", "web", "-"], b"port = 80\nhost = a\n");
    let editor = format!(
        "printf other | '{}' -H 'unix://{}' config rotate web - && sed -i s/80/8080/",
        coffer().get_program().display(),
        fake.socket().display()
    );
    let run = edit(&fake, &editor);
    assert_eq!((run.code, run.stdout.as_str()), (Some(1), "web version 2\n"));
    let prefix = "update out of sequence\nyour edits are saved";
    assert!(run.stderr.starts_with(prefix), "{}", run.stderr);
    let path = Path::new(run.stderr.split_whitespace().last().unwrap());
    assert_eq!(fs::read(path).unwrap(), b"port = 8080\nhost = a\n");
    fs::remove_dir_all(path.parent().unwrap()).unwrap();
    assert_eq!(fake.state().configs["web"].values[&2], b"other");
}

#[test]
fn several_objects_are_rotated_in_one_request() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let file = scratch.file("f", b"from the file").display().to_string();
    for class in CLASSES {
        for name in ["a", "b"] {
            fake.stdout_of(&[class, "create", name, "-"], b"one");
        }
        fake.stdout_of(&[class, "rotate", "b", "-"], b"two");
        let [arg_a, arg_b] = [format!("a={file}"), "b=-".to_owned()];
        let stdout = fake.stdout_of(&[class, "rotate", &arg_a, &arg_b], b"from standard input");
        assert_eq!(stdout, "a version 2\nb version 3\n");
        let not_found = format!("{class} none not found\n");
        let run = fake.run(&[class, "rotate", &arg_a, "none=-"], b"x");
        assert_eq!(run, failed_run("", &not_found));
    }
    let state = fake.state();
    for objects in [&state.secrets, &state.configs] {
        assert_eq!(objects["a"].values.len(), 2);
        assert_eq!(objects["a"].values[&2], b"from the file");
        assert_eq!(objects["b"].values[&3], b"from standard input");
    }
}

#[test]
fn generated_password_is_never_printed() {
    let fake = Fake::start();
    for name in ["a", "b"] {
        let stdout = fake.stdout_of(&["secret", "create", name, "--generate"], b"");
        assert_eq!(stdout.trim_end().len(), 25, "expected only an ID: {stdout}");
    }
    let stdout = fake.stdout_of(&["secret", "rotate", "a", "b", "--generate", "40"], b"");
    assert_eq!(stdout, "a version 2\nb version 2\n");
    let state = fake.state();
    let histories = ["a", "b"].map(|name| &state.secrets[name].values);
    let passwords: Vec<_> = histories.into_iter().flat_map(|versions| versions.values()).collect();
    assert_eq!(
        passwords.iter().map(|password| password.len()).collect::<Vec<_>>(),
        [32, 40, 32, 40]
    );
    assert!(passwords.iter().all(|password| password.iter().all(u8::is_ascii_alphanumeric)));
    assert!(
        passwords[0] != passwords[2] && passwords[1] != passwords[3],
        "the passwords should differ"
    );
}

#[test]
fn generate_works_in_any_position_with_optional_length() {
    let fake = Fake::start();
    for (args, name, length) in [
        (&["--generate", "a"][..], "a", 32),
        (&["--generate", "40", "b"], "b", 40),
        (&["c", "--generate", "40"], "c", 40),
        (&["--generate", "2fa"], "2fa", 32),
        (&["--generate=40", "2026"], "2026", 40),
    ] {
        for (verb, version) in [("create", 1), ("rotate", 2)] {
            fake.stdout_of(&[&["secret", verb], args].concat(), b"");
            let actual = fake.state().secrets[name].values[&version].len();
            assert_eq!(actual, length, "{verb} {args:?}");
        }
    }
}

#[test]
fn trailing_newline_is_reported_or_trimmed() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let file = scratch.file("f", b"two\n").display().to_string();
    let hint = "ends with a newline; if that is unintended, use printf or pass --trim-newline";
    for class in CLASSES {
        let run = fake.run(&[class, "create", "a", "-"], b"one\n");
        assert_eq!((run.code, run.stderr), (Some(0), format!("the value {hint}\n")));
        fake.stdout_of(&[class, "create", "--trim-newline", "b", "-"], b"one\n");
        let pairs = [format!("a={file}"), "b=-".to_owned()];
        let run = fake.run(&[class, "rotate", &pairs[0], &pairs[1]], b"two");
        assert_eq!((run.code, run.stderr), (Some(0), format!("the value of a {hint}\n")));
        fake.stdout_of(&[class, "rotate", "--trim-newline", &pairs[0], &pairs[1]], b"three\n\n");
        let run = fake.run(&[class, "rotate", "--trim-newline", "a", "-"], b"\n");
        let text = "the value of a contains only a newline\n";
        assert_eq!(run, failed_run("", text));
    }
    let state = fake.state();
    for objects in [&state.secrets, &state.configs] {
        let values = |name: &str| objects[name].values.values().cloned().collect::<Vec<_>>();
        assert_eq!(values("a"), [&b"one\n"[..], b"two\n", b"two"]);
        assert_eq!(values("b"), [&b"one"[..], b"two", b"three\n"]);
    }
}

#[test]
fn oversized_rotation_is_not_sent() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let file = scratch.file("f", &vec![b'x'; 1_000_000]).display().to_string();
    let pairs: Vec<_> = ["a", "b", "c", "d", "e"].map(|name| format!("{name}={file}")).into();
    let args: Vec<_> =
        ["config", "rotate"].into_iter().chain(pairs.iter().map(String::as_str)).collect();
    let run = fake.run(&args, b"");
    assert_eq!(run.code, Some(1));
    assert!(run.stderr.starts_with("the request is 5000"), "{}", run.stderr);
}

#[test]
fn stale_if_version_is_rejected() {
    let fake = Fake::start();
    fake.stdout_of(&["secret", "create", "a", "-"], b"one");
    let rotate_args = ["secret", "rotate", "--if-version", "11", "a", "-"];
    assert_eq!(fake.stdout_of(&rotate_args, b"two"), "a version 2\n");
    let stale = "update out of sequence\n";
    assert_eq!(fake.run(&rotate_args, b"three"), failed_run("", stale));
    assert_eq!(fake.state().secrets["a"].values.len(), 2);
}

#[test]
fn pending_version_requires_activation() {
    let fake = Fake::start();
    for class in CLASSES {
        fake.stdout_of(&[class, "create", "a", "-"], b"one");
        fake.stdout_of(&[class, "rotate", "--activate=false", "a", "-"], b"two");
        assert_eq!(fake.versions(class, "a"), "2 pending\n1 current\n");
        assert_eq!(fake.stdout_of(&[class, "activate", "a"], b""), "a\n");
        assert_eq!(fake.versions(class, "a"), "2 current\n1 previous\n");
        assert_eq!(fake.stdout_of(&[class, "activate", "a@1"], b""), "a@1\n");
        assert_eq!(fake.versions(class, "a"), "2 previous\n1 current\n");
        assert_eq!(fake.stdout_of(&[class, "activate", "a@previous"], b""), "a@previous\n");
        assert_eq!(fake.stdout_of(&[class, "rollback", "a"], b""), "a: v2 -> v1\n");
        assert_eq!(fake.versions(class, "a"), "2 previous\n1 current\n");
        let text = format!("{class} a has no version pending\n");
        assert_eq!(fake.run(&[class, "activate", "a"], b""), failed_run("", &text));
    }
}

#[test]
#[ignore = "needs the script program: run .ci/run"]
fn rollback_without_target_keeps_the_explanation() {
    let fake = Fake::start();
    fake.stdout_of(&["secret", "create", "a", "-"], b"one");
    let explanation = "version 1 of secret 'a' is the result of a rollback, and there is no earlier version to go back to";
    let refusal = ErrorReason::VersionNeeded.attach(Status::failed_precondition(explanation));
    fake.state().rollback_refusal = Some(refusal);

    // The command looks for a version to offer only on a terminal.
    let coffer = env!("CARGO_BIN_EXE_coffer");
    let line = format!("'{coffer}' -H 'unix://{}' secret rollback a", fake.socket().display());
    let mut script = Command::new("script");
    script.env("NO_COLOR", "1").args(["-qec", &line, "/dev/null"]);
    let output = run(script, b"");

    assert_eq!(output.code, Some(1), "{output:?}");
    assert!(output.stdout.contains(explanation), "{output:?}");
    assert!(!output.stdout.contains("[y/N]"), "{output:?}");
}

#[test]
fn versions_render_as_table_numbers_or_json() {
    let fake = Fake::start();
    fake.stdout_of(&["secret", "create", "a", "-"], b"four");
    fake.stdout_of(&["secret", "rotate", "a", "-"], b"seven..");
    assert_eq!(fake.stdout_of(&["secret", "versions", "-q", "a"], b""), "2\n1\n");
    let table = fake.stdout_of(&["secret", "versions", "a"], b"");
    assert!(table.starts_with("VERSION   LABELS     CREATED"), "{table}");
    assert!(table.contains("\n2         current    "), "{table}");
    assert!(table.ends_with("   4B                  0\n"), "{table}");
    let json = fake.stdout_of(&["secret", "versions", "--format", "json", "a"], b"");
    assert_eq!(json.lines().count(), 2);
    assert!(
        json.contains("\"Labels\":\"current\",\"Size\":\"7B\",\"States\":\"\",\"Tasks\":\"0\",\"Version\":\"2\""),
        "{json}"
    );
    let not_found = "secret none not found\n";
    assert_eq!(fake.run(&["secret", "versions", "none"], b""), failed_run("", not_found));
}

#[test]
fn version_holders_are_shown() {
    let fake = Fake::start();
    fake.stdout_of(&["secret", "create", "a", "-"], b"one");
    fake.mark_in_use("secret", "a", 1);
    let args = ["secret", "versions", "--format", "{{.HeldBy}}|{{.Tasks}}", "a"];
    assert_eq!(fake.stdout_of(&args, b""), "web|2\n");
    let list = fake.stdout_of(&["secret", "ls", "--format", "{{.HeldBy}}"], b"");
    assert_eq!(list, "1: web (2)\n");
    let json = fake.stdout_of(&["secret", "inspect", "-f", "{{json .Versions}}", "a"], b"");
    assert!(json.contains("\"HeldBy\":[{\"Service\":\"web\",\"Tasks\":2}]"), "{json}");
    let pretty = fake.stdout_of(&["secret", "inspect", "--pretty", "a"], b"");
    assert!(pretty.ends_with("Versions:\n - 1 (current), held by web (2)\n"), "{pretty}");
}

#[test]
fn destroying_version_in_use_requires_force() {
    let fake = Fake::start();
    for class in CLASSES {
        fake.stdout_of(&[class, "create", "a", "-"], b"one");
        fake.stdout_of(&[class, "rotate", "a", "-"], b"two");
        let run = fake.run(&[class, "destroy", "--version", "1", "a"], b"y\n");
        assert_eq!(run.code, Some(1), "{run:?}");
        fake.mark_in_use(class, "a", 1);
        for flag in ["-y", "--yes"] {
            let run = fake.run(&[class, "destroy", flag, "--version", "1", "a"], b"");
            assert_eq!(run, failed_run("", "it is held\n"), "{flag}");
        }
        assert_eq!(
            fake.stdout_of(&[class, "destroy", "--force", "--version", "1", "a"], b""),
            "a\n"
        );
        assert_eq!(fake.stdout_of(&[class, "versions", "-q", "a"], b""), "2\n");
        let not_found = "no version 1\n";
        let run = fake.run(&[class, "destroy", "-f", "--version", "1", "a"], b"");
        assert_eq!(run, failed_run("", not_found));
    }
}

#[test]
fn update_changes_labels_and_version_limit() {
    let fake = Fake::start();
    for class in CLASSES {
        fake.stdout_of(&[class, "create", "-l", "old=1", "-l", "env=dev", "a", "-"], b"one");
        let labels = ["--label-rm", "old", "--label-add", "env=prod", "--label-add", "new"];
        assert_eq!(fake.stdout_of(&[&[class, "update"], &labels[..], &["a"]].concat(), b""), "a\n");
        let stdout = fake.stdout_of(&[class, "inspect", "-f", "{{.Spec.Labels}}", "a"], b"");
        assert_eq!(stdout, "map[env:prod new:]\n");
        assert_eq!(fake.stdout_of(&[class, "update", "--version-limit", "9", "a"], b""), "a\n");
        let no_label = format!("key old doesn't exist in {class}'s labels\n");
        let run = fake.run(&[class, "update", "--label-rm", "old", "a"], b"");
        assert_eq!(run, failed_run("", &no_label));
    }
    let state = fake.state();
    assert_eq!([state.secrets["a"].version_limit, state.configs["a"].version_limit], [9, 9]);
    assert_eq!(state.secrets["a"].spec.labels.len(), 2);
}
