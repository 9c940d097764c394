//! Tests for context selection, and for login and access errors that need no daemon.

use std::fs;

use crate::support::{Run, Scratch, coffer, run};
use crate::verbs::successful_run;

/// A user who has the contexts `prod` and `test` and is logged out of both.
struct User(Scratch);

impl User {
    fn new() -> Self {
        let home = Scratch::new();
        fs::create_dir_all(home.path(".config/coffer/contexts"))
            .expect("create the contexts directory");
        for (name, until) in [("prod", 1_000_000_000), ("test", i64::MAX)] {
            let text = format!(
                r#"{{"Addresses": ["{name}:2376", "b:1"], "Root": "", "Identity": "alice", "SSHKey": "/nowhere", "SessionUntil": {until}}}"#
            );
            home.file(&format!(".config/coffer/contexts/{name}.json"), text.as_bytes());
        }
        Self(home)
    }

    fn run_line(&self, line: &str) -> Run {
        self.run_line_with(&[], line)
    }

    fn run_line_with(&self, variables: &[(&str, &str)], line: &str) -> Run {
        let mut command = coffer();
        command.env_remove("XDG_CONFIG_HOME").env_remove("SSH_AUTH_SOCK");
        command.env("HOME", self.0.path("")).envs(variables.iter().copied()).args(line.split(' '));
        run(command, b"")
    }
}

#[test]
fn precedence_is_flags_then_environment_then_current_context() {
    let user = User::new();
    assert_eq!(user.run_line("context use prod"), successful_run("prod\n"));
    let host = ("COFFER_HOST", "unix:///env");
    let context = ("COFFER_CONTEXT", "test");
    for (variables, line, expected) in [
        (&[][..], "context env", "tcp://prod:2376"),
        (&[("COFFER_HOST", ""), ("COFFER_CONTEXT", "")], "context env", "tcp://prod:2376"),
        (&[context], "context env", "tcp://test:2376"),
        (&[context, host], "context env", "unix:///env"),
        (&[host], "context env --context test", "tcp://test:2376"),
        (&[host], "--context local context env", "unix:///run/coffer/coffer.sock"),
        (&[context], "--context test context env -H unix:///flag", "unix:///flag"),
    ] {
        let stdout = user.run_line_with(variables, line).stdout;
        assert!(
            stdout.starts_with(&format!("export DOCKER_HOST='{expected}'\n")),
            "{line}: {stdout}"
        );
    }
}

#[test]
fn contexts_can_be_listed_selected_and_removed() {
    let user = User::new();
    user.run_line("context use test");
    let table = "NAME      IDENTITY   LOGIN        ADDRESSES\n\
                 local                             unix:///run/coffer/coffer.sock\n\
                 prod      alice      logged out   prod:2376, b:1\n\
                 test *    alice      logged out   test:2376, b:1\n";
    assert_eq!(user.run_line("context ls"), successful_run(table));
    let env = user.run_line_with(&[("XDG_RUNTIME_DIR", "/run/it's")], "context env").stdout;
    assert!(env.contains("=1\nexport DOCKER_CERT_PATH='/run/it'\\''s/coffer/test'\n"), "{env}");
    assert!(env.contains("\nunset BAO_ADDR "), "{env}");
    assert!(env.ends_with("\nunset VAULT_ADDR VAULT_CACERT VAULT_TOKEN\n"), "{env}");
    assert_eq!(user.run_line("context rm test"), successful_run("test\n"));
    let remaining = user.run_line("context ls --format {{.Name}}:{{.Current}}");
    assert_eq!(remaining, successful_run("local:true\nprod:false\n"));
}

#[test]
fn expired_login_exits_with_4() {
    let user = User::new();
    for (line, text) in [
        (
            "--context prod secret ls",
            "your login to prod expired at 1970-01-01T00:00:01Z: run 'coffer login --context prod'\n",
        ),
        (
            "--context test can-i read audit",
            "your login to test is no longer valid: run 'coffer login --context test'\n",
        ),
    ] {
        let run = user.run_line(line);
        assert_eq!((run.code, run.stderr.as_str()), (Some(4), text), "{line}");
    }
}

#[test]
fn local_only_commands_reject_remote_context() {
    let user = User::new();
    user.run_line("context use prod");
    for line in [
        "swarm init",
        "swarm join --token t a:1",
        "swarm leave --force",
        "swarm unlock",
        "backup save --recipient r -",
    ] {
        let run = user.run_line(line);
        let is_refused = run.stderr.contains("the current context is 'prod'");
        assert!(run.code == Some(1) && is_refused, "{line}: {run:?}");
    }
}

#[test]
fn login_and_access_errors_include_hints() {
    let user = User::new();
    user.0.file(".config/coffer/contexts/cut.json", b"{");
    let line = |addr: &str| format!("login coffer://{addr}/{}", "0".repeat(50));
    for (line, code, text) in [
        ("login", 1, "needs no login"),
        ("logout", 1, "needs no login"),
        ("login coffer://a:1/code", 1, "expected the whole line"),
        (&line("new:1"), 1, "create one with 'ssh-keygen -t ed25519'"),
        (&line("prod:2376"), 1, "add '--name prod'"),
        ("login --context prod", 1, "cannot use the SSH key /nowhere"),
        ("context use none", 1, "there is no context 'none'"),
        ("context rm local", 1, "is built in"),
        ("--context ../x secret ls", 1, "invalid context name"),
        ("--context cut secret ls", 1, "run 'coffer context rm cut'"),
        ("access login-line --rotate", 1, "pass --yes to confirm"),
        ("access grant bob reader shop*", 125, "'shop-*', not 'shop*'"),
        ("access grant bob boss a", 125, "unknown role"),
        ("access grant bob reader a --for 1h --until never", 125, "cannot be used with"),
        ("access invite bob --role reader", 125, "--names"),
        ("access invite bob --for 1h", 125, "--role"),
        ("access update bob", 125, "--add-user"),
        ("can-i read node/a", 125, "use just 'node'"),
    ] {
        let run = user.run_line(line);
        assert!(run.code == Some(code) && run.stderr.contains(text), "{line}: {run:?}");
    }
}

#[test]
fn roles_table_explains_use_permission() {
    let stdout = User::new().run_line("access roles").stdout;
    let deployer = "deployer    s u         s r u w x   s r w x     s         s         -         -         s u x\n";
    assert!(stdout.contains(deployer) && stdout.contains("'use' keeps a value out of"), "{stdout}");
}
