//! Tests each command's requests, output and exit code against the fake daemon.

use std::path::Path;
use std::process::Stdio;

use crate::fake::{Fake, NODE};
use crate::support::{Run, Scratch, coffer};

const BACKUPS_HINT: &str =
    "No backups are taken. To schedule them, see: coffer cluster update --help\n";

pub(crate) fn successful_run(text: &str) -> Run {
    Run { code: Some(0), stdout: text.to_owned(), stderr: String::new() }
}

pub(crate) fn failed_run(stdout: &str, stderr: &str) -> Run {
    Run { code: Some(1), stdout: stdout.to_owned(), stderr: stderr.to_owned() }
}

#[test]
fn init_and_join_token_output_matches_docker() {
    let fake = Fake::start();
    let worker_hint = "To add a worker to this swarm, run the following command:\n\n    \
                  coffer swarm join --token SWMTKN-1-w 127.0.0.1:2377\n\n";
    let init_output = format!(
        "Swarm initialized: current node ({NODE}) is now a manager.\n\n{worker_hint}To add a manager to this swarm, run 'coffer swarm join-token manager' and follow the instructions.\n\nTo give someone remote access, run \"coffer access invite NAME --role admin --names '*'\".\nThis requires the API port; see 'coffer access --help'.\n\n{BACKUPS_HINT}A stolen disk is readable. To lock it: coffer cluster update --autolock=true\n"
    );
    assert_eq!(fake.run(&["swarm", "init"], b""), successful_run(&init_output));
    let already_joined = "This node is already part of a cluster.\n";
    assert_eq!(fake.run(&["swarm", "init"], b""), failed_run("", already_joined));
    assert_eq!(fake.run(&["swarm", "join-token", "worker"], b""), successful_run(worker_hint));
    assert_eq!(
        fake.run(&["swarm", "join-token", "-q", "manager"], b""),
        successful_run("SWMTKN-1-m\n")
    );
}

#[test]
fn create_stores_exact_bytes_from_stdin_or_file() {
    let fake = Fake::start();
    let value = b"line\0\xff\n";
    let run = fake.run(&["secret", "create", "-l", "env=prod", "-l", "old", "a", "-"], value);
    assert_eq!(run, successful_run("0000000000000000000000000\n"));
    let largest = vec![7; 511_999];
    let scratch = Scratch::new();
    let file = scratch.file("value", &largest).display().to_string();
    let run = fake.run(&["secret", "create", "b", &file], b"");
    assert_eq!(run, successful_run("0000000000000000000000001\n"));
    let state = fake.state();
    assert_eq!(state.secrets["a"].values[&1], value);
    assert!(state.secrets["b"].values[&1] == largest);
    let labels = &state.secrets["a"].spec.labels;
    assert_eq!(
        labels.iter().map(|(key, value)| format!("{key}={value}")).collect::<Vec<_>>(),
        ["env=prod", "old="]
    );
}

#[test]
fn file_argument_is_never_treated_as_value() {
    let fake = Fake::start();
    let run = fake.run(&["secret", "create", "a", "the-value"], b"");
    let text = "error reading from the-value: open the-value: no such file or directory\n\
                To supply the value directly, pass '-' as the file name and send the value on standard input.\n";
    assert_eq!(run, failed_run("", text));
    assert!(fake.state().secrets.is_empty());
}

#[test]
fn autolock_output_matches_docker() {
    let fake = Fake::start();
    assert_eq!(fake.run(&["swarm", "unlock-key"], b""), failed_run("", "no unlock key is set\n"));
    let unlock_hint = |key| {
        format!(
            "To unlock a swarm manager after it restarts, run the `coffer swarm unlock`\n\
             command and provide the following key:\n\n    {key}\n\n\
             Remember to store this key in a password manager, since without it you\n\
             will not be able to restart the manager.\n"
        )
    };
    let init = fake.run(&["swarm", "init", "--autolock"], b"");
    assert!(init.stdout.ends_with(&format!(
        "'coffer access --help'.\n\n{}\n{BACKUPS_HINT}",
        unlock_hint("SWMKEY-1-k")
    )));
    let enabled = fake.run(&["swarm", "update", "--autolock=true"], b"");
    assert_eq!(enabled.stdout, format!("Swarm updated.\n{}", unlock_hint("SWMKEY-1-k")));
    assert!(
        enabled.stderr.contains("Old copies of this disk still contain the CA key"),
        "{}",
        enabled.stderr
    );
    let disabled = fake.run(&["swarm", "update", "--autolock=false"], b"");
    assert_eq!(disabled, successful_run("Swarm updated.\n"));
    assert_eq!(fake.run(&["swarm", "unlock-key", "-q"], b""), successful_run("SWMKEY-1-k\n"));
    let rotated =
        format!("Successfully rotated manager unlock key.\n\n{}", unlock_hint("SWMKEY-1-new"));
    assert_eq!(fake.run(&["swarm", "unlock-key", "--rotate"], b""), successful_run(&rotated));
    let not_locked = failed_run("", "cluster is not locked\n");
    assert_eq!(fake.run(&["swarm", "unlock"], b"SWMKEY-1-k\n"), not_locked);
}

#[test]
fn duplicate_name_error_matches_docker() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "a", "-"], b"v");
    let run = fake.run(&["secret", "create", "a", "-"], b"v");
    assert_eq!(run, failed_run("", "secret a already exists\n"));
}

#[test]
fn list_fetches_all_pages_in_natural_order() {
    let fake = Fake::start();
    for name in ["key-10", "key-9", "other"] {
        fake.run(&["secret", "create", name, "-"], b"v");
    }
    for (args, expected) in [
        (&["--format", "{{.Name}}"][..], "key-9\nkey-10\nother\n"),
        (&["--format", "{{.Name}}", "-f", "names=OTHER"], "other\n"),
        (&["--format", "{{.Name}}", "-f", "name=KEY"], "key-9\nkey-10\n"),
        (&["-q", "-f", "name=other"], "0000000000000000000000002\n"),
        (&["-f", "label=none", "-q"], ""),
    ] {
        let run = fake.run(&[&["secret", "ls"], args].concat(), b"");
        assert_eq!(run, successful_run(expected), "{args:?}");
    }
    let table = fake.run(&["secret", "ls"], b"").stdout;
    let header = "ID                          NAME      CREATED";
    assert!(table.starts_with(header), "{table}");
}

#[test]
fn inspect_prints_found_objects_despite_errors() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "a", "-"], b"v");
    let time = "2026-11-20T20:31:12.518797996Z";
    let json = format!(
        "[\n    {{\n        \"ID\": \"0000000000000000000000000\",\n        \"Version\": {{\n            \
         \"Index\": 11\n        }},\n        \"CreatedAt\": \"{time}\",\n        \"UpdatedAt\": \"{time}\",\n        \
         \"Spec\": {{\n            \"Name\": \"a\",\n            \"Labels\": {{}}\n        }},\n        \
         \"Versions\": [\n            {{\n                \"Number\": 1,\n                \"Labels\": [\n                    \
         \"current\"\n                ],\n                \"HeldBy\": []\n            }}\n        ]\n    }}\n]\n"
    );
    let not_found = "secret none not found\n";
    assert_eq!(fake.run(&["secret", "inspect", "a"], b""), successful_run(&json));
    assert_eq!(fake.run(&["secret", "inspect", "none", "a"], b""), failed_run(&json, not_found));
    assert_eq!(fake.run(&["secret", "inspect", "none"], b""), failed_run("[]\n", not_found));
    let run = fake.run(&["secret", "inspect", "-f", "{{.Spec.Name}}", "a"], b"");
    assert_eq!(run, successful_run("a\n"));
}

#[test]
fn secret_rm_continues_after_error() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "a", "-"], b"v");
    let not_found = |name| format!("secret {name} not found\n");
    let run = fake.run(&["secret", "remove", "x", "a", "y"], b"");
    assert_eq!(run, failed_run("a\n", &[not_found("x"), not_found("y")].concat()));
    assert!(fake.state().secrets.is_empty());
}

#[test]
fn node_list_marks_current_node() {
    let fake = Fake::start();
    let table = format!(
        "ID                            HOSTNAME   STATUS    AVAILABILITY   MANAGER STATUS   ENGINE VERSION\n\
         {NODE} *   host       Ready     Active         Leader           0.1.0\n"
    );
    assert_eq!(fake.run(&["node", "ls"], b""), successful_run(&table));
    assert_eq!(fake.run(&["node", "ls", "-q"], b""), successful_run(&format!("{NODE}\n")));
}

#[test]
fn service_create_sends_grants() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "Db", "-"], b"v");
    let grant = "source=db,target=pw,uid=5,mode=0400";
    let create_args = ["service", "create", "-d", "--name", "web", "--secret", grant, "-e", "A=b"];
    let run = fake.run(&[&create_args[..], &["--", "sh", "-c", "true"]].concat(), b"");
    assert_eq!(run, successful_run("sssssssssssssssssssssssss\n"));
    let state = fake.state();
    let spec = state.services["web"].spec.as_ref().unwrap();
    assert_eq!((spec.replicas, spec.env.join(" ")), (1, "A=b".to_owned()));
    assert_eq!(spec.command, ["sh", "-c", "true"]);
    let secret = spec.grants.first().unwrap();
    let texts = [&secret.secret, &secret.name, &secret.target, &secret.version];
    assert_eq!(texts, ["0000000000000000000000000", "Db", "pw", "current"]);
    assert_eq!((secret.mode, secret.uid, secret.gid), (0o400, Some(5), None));
}

#[test]
fn secret_in_environment_defaults_to_restart_on_rotation() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "db", "-"], b"v");
    let variable_and_mode = |name: &str| {
        let spec = fake.state().services[name].spec.clone().unwrap();
        let variable = spec.grants.first().map(|grant| grant.variable.clone());
        (variable.unwrap_or_default(), spec.follow.map_or(0, |follow| follow.how))
    };
    let secret = "source=db,env=DB";
    // The CLI sends even invalid combinations, and leaves it to the daemon to reject them.
    for (name, extra_args, mode) in [
        ("live", &["--secret-update", "live"][..], 0),
        ("pinned", &["--secret-update", "pinned"], 2),
        ("web", &[], 1),
    ] {
        let create_args = ["service", "create", "-d", "--name", name, "--secret", secret];
        let run = fake.run(&[&create_args[..], extra_args, &["--", "true"]].concat(), b"");
        assert_eq!(
            (run.code, variable_and_mode(name)),
            (Some(0), ("DB".to_owned(), mode)),
            "{run:?}"
        );
    }
    fake.run(&["service", "create", "-d", "--name", "plain", "--", "true"], b"");
    assert_eq!(variable_and_mode("plain"), (String::new(), 0));
    fake.run(&["service", "update", "-d", "--secret-add", secret, "plain"], b"");
    assert_eq!(variable_and_mode("plain"), ("DB".to_owned(), 1));
}

#[test]
fn env_flags_override_env_files() {
    let fake = Fake::start();
    let scratch = Scratch::new();
    let text = "\u{feff}# A comment\n\n  A=1\nB=\"two # \" \nC=3\nHOME\nNOT_SET_ANYWHERE\n";
    let file = scratch.file("env", text.as_bytes());
    let create = |name, file: &Path| {
        let file = file.to_str().unwrap();
        let create_args =
            ["service", "create", "-d", "--name", name, "-e", "C=4", "--env-file", file];
        fake.run(&[&create_args[..], &["--", "true"]].concat(), b"")
    };
    assert_eq!(create("web", &file).code, Some(0));
    let env = fake.state().services["web"].spec.as_ref().unwrap().env.clone();
    let home = format!("HOME={}", std::env::var("HOME").unwrap());
    assert_eq!(env, ["A=1", "B=\"two # \" ", &home, "C=4"]);
    for (text, expected) in [
        (
            &b"A=1\nno name=hunter2\n"[..],
            "env, line 2: expected NAME=VALUE or NAME, with no whitespace",
        ),
        (b"=hunter2", "env, line 1: expected NAME=VALUE"),
        (b"A=\xff", "env: stream did not contain valid UTF-8"),
    ] {
        let refused = create("other", &scratch.file("env", text));
        assert_eq!(refused.code, Some(1));
        assert!(refused.stderr.contains(expected), "{}", refused.stderr);
        assert!(!refused.stderr.contains("hunter2"), "{}", refused.stderr);
    }
    let refused = create("other", &scratch.path("none"));
    assert!(refused.stderr.ends_with("none: no such file or directory\n"), "{}", refused.stderr);
}

#[test]
fn version_suffix_is_sent_in_grant() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "db", "-"], b"v");
    let grants = ["--secret", "db@3", "--secret", "source=DB@blue,target=pw"];
    let create_args =
        [&["service", "create", "-d", "--name", "web"][..], &grants, &["true"]].concat();
    assert_eq!(fake.run(&create_args, b"").code, Some(0));
    let state = fake.state();
    let grants = &state.services["web"].spec.as_ref().unwrap().grants;
    let to_fields = |grant: &coffer_proto::spec::Grant| {
        [&grant.name, &grant.target, &grant.version].map(String::clone)
    };
    let fields: Vec<_> = grants.iter().map(to_fields).collect();
    assert_eq!(fields, [["db", "db", "3"], ["db", "pw", "blue"]]);
}

#[test]
fn service_secret_requires_exact_name() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "a", "-"], b"v");
    // The second name is an ID prefix, which the daemon would match.
    for name in ["none", "000"] {
        let run = fake.run(&["service", "create", "--name", "web", "--secret", name, "true"], b"");
        assert_eq!(run, failed_run("", &format!("secret not found: {name}\n")));
    }
    assert!(fake.state().services.is_empty());
}

#[test]
fn service_create_waits_and_prints_progress() {
    let fake = Fake::start();
    let run = fake.run(&["service", "create", "--name", "web", "true"], b"");
    let id = "sssssssssssssssssssssssss";
    let text = format!(
        "{id}\noverall progress: 1 out of 1 tasks\n\
         verify: Waiting 5 seconds to verify that tasks are stable...\nverify: Service {id} converged\n"
    );
    assert_eq!(run, successful_run(&text));
}

#[test]
fn services_and_tasks_are_listed_inspected_and_removed() {
    let fake = Fake::start();
    fake.run(
        &["service", "create", "-d", "--name", "web", "--replicas", "2", "--", "sleep", "9"],
        b"",
    );
    let list = "ID             NAME      MODE         REPLICAS   COMMAND\n\
                ssssssssssss   web       replicated   2/2        \"sleep 9\"\n";
    assert_eq!(fake.run(&["service", "ls"], b""), successful_run(list));
    let format = "{{.Name}} {{.Node}} {{.DesiredState}} {{.Command}}";
    let tasks = "web.1 host Running \"sleep 9\"\nweb.2 host Running \"sleep 9\"\n";
    assert_eq!(fake.run(&["service", "ps", "--format", format, "web"], b""), successful_run(tasks));
    let run = fake.run(&["service", "inspect", "--pretty", "web"], b"");
    assert!(
        run.code == Some(0) && run.stdout.contains("Tasks         2 of 2 running\n"),
        "{run:?}"
    );
    let run = fake.run(&["service", "inspect", "-f", "{{.Spec.Mode}}", "web"], b"");
    assert_eq!(run, successful_run("map[Replicated:map[Replicas:2]]\n"));
    let not_found = "service none not found\n";
    assert_eq!(fake.run(&["service", "ps", "none"], b""), failed_run("", not_found));
    assert_eq!(fake.run(&["service", "rm", "none", "web"], b""), failed_run("web\n", not_found));
}

#[test]
fn log_lines_keep_task_prefix_and_stream() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "a", "-"], b"what the task read\n");
    fake.run(&["service", "create", "-d", "--name", "web", "true"], b"");
    let run = fake.run(&["service", "logs", "--tail", "3", "web"], b"");
    let prefix = "web.1.tttttttttttt@host    | ";
    let stdout = format!("{prefix}what the task read\n");
    let expected = Run { code: Some(0), stdout, stderr: format!("{prefix}a complaint\n") };
    assert_eq!(run, expected);
}

#[test]
fn closed_stdout_is_not_an_error() {
    let fake = Fake::start();
    let mut command = coffer();
    command.args(["node", "ls", "-H"]).arg(format!("unix://{}", fake.socket().display()));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = command.stdout(writer).stderr(Stdio::piped()).output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));
}

#[test]
fn secret_rm_finishes_with_closed_stdout() {
    let fake = Fake::start();
    for name in ["a", "b", "c"] {
        fake.run(&["secret", "create", name, "-"], b"v");
    }
    let mut command = coffer();
    command.args(["secret", "rm", "a", "b", "c", "-H"]);
    command.arg(format!("unix://{}", fake.socket().display()));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = command.stdout(writer).stderr(Stdio::piped()).output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));
    assert!(fake.state().secrets.is_empty());
}

#[test]
fn service_can_be_updated_scaled_and_rolled_back() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "new", "-"], b"v");
    let create_args = ["service", "create", "-d", "--name", "web", "-e", "A=1", "-e", "B=2"];
    let extra_args = ["--constraint", "node.role==manager", "--update-delay", "1m", "--", "true"];
    fake.run(&[&create_args[..], &extra_args].concat(), b"");
    let spec = || fake.state().services["web"].spec.clone().unwrap();
    let update_args = ["service", "update", "-d", "--env-rm", "A", "--env-add", "B=3", "--force"];
    let extra_args =
        ["--secret-add", "source=new,target=pw", "--constraint-rm", "node.role == manager"];
    let command = ["--update-max-failure-ratio", "0.25", "web", "--", "sleep", "1"];
    let run = fake.run(&[&update_args[..], &extra_args, &command].concat(), b"");
    assert_eq!(run, successful_run("web\n"));
    let updated = spec();
    let env = vec!["B=3".to_owned()];
    let command = vec!["sleep".to_owned(), "1".to_owned()];
    assert_eq!((updated.env, updated.command, updated.forced), (env, command, 1));
    assert_eq!((updated.grants[0].target.as_str(), updated.constraints.len()), ("pw", 0));
    let rules = updated.update.unwrap();
    assert_eq!((rules.delay, rules.failures_permille), (60_000_000_000, 250));
    let run = fake.run(&["service", "scale", "-d", "web=3"], b"");
    assert_eq!(run, successful_run("web scaled to 3\n"));
    assert_eq!(spec().replicas, 3);
    let run = fake.run(&["node", "ps", "--format", "{{.Name}}"], b"");
    assert_eq!(run, successful_run("web.1\nweb.2\nweb.3\n"));
    assert_eq!(fake.run(&["service", "rollback", "-d", "web"], b""), successful_run("web\n"));
    assert_eq!(spec().replicas, 1);
}

#[test]
fn bash_completes_commands_and_names() {
    let fake = Fake::start();
    for name in ["db-password", "db-user", "other"] {
        fake.run(&["secret", "create", name, "-"], b"x");
    }
    let program = coffer().get_program().to_owned();
    let dir = Path::new(&program).parent().unwrap().to_owned();
    let complete = |words: &str| {
        let count = words.split(' ').count() - 1;
        let script = format!(
            "source <(coffer completion bash); COMP_WORDS=({words}); COMP_CWORD={count}; _coffer; \
             echo \"${{COMPREPLY[@]}}\""
        );
        let mut bash = std::process::Command::new("bash");
        let path = format!("{}:/usr/bin:/bin", dir.display());
        bash.args(["-c", &script])
            .env("PATH", path)
            .env("COFFER_HOST", format!("unix://{}", fake.socket().display()));
        crate::support::run(bash, b"").stdout
    };
    for (line, expected) in [
        ("coffer secret rot", "rotate\n"),
        ("coffer secret rm db-", "db-password db-user\n"),
        ("coffer service create --secret o", "other\n"),
        ("coffer stack deploy -c x", "\n"),
    ] {
        // Retry, because completion times out after one second to keep the shell responsive.
        let mismatches: Vec<_> =
            (0..10).map(|_| complete(line)).take_while(|output| output != expected).collect();
        assert!(mismatches.len() < 10, "{line}: {mismatches:?}");
    }
}
