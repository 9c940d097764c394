//! Which daemon a command goes to, and what is said about logins and rights without one.

use std::fs;

use crate::support::{Run, Scratch, coffer, run};
use crate::verbs::printed;

/// A user with the contexts `prod` and `test`, who is logged in to neither.
struct User(Scratch);

impl User {
    fn new() -> Self {
        let home = Scratch::new();
        fs::create_dir_all(home.path(".config/coffer/contexts")).expect("the directory is ours");
        for (name, until) in [("prod", 1_000_000_000), ("test", i64::MAX)] {
            let text = format!(
                r#"{{"Addresses": ["{name}:2376", "b:1"], "Root": "", "Identity": "alice", "SSHKey": "/nowhere", "SessionUntil": {until}}}"#
            );
            home.file(&format!(".config/coffer/contexts/{name}.json"), text.as_bytes());
        }
        Self(home)
    }

    fn types(&self, line: &str) -> Run {
        self.types_with(&[], line)
    }

    fn types_with(&self, variables: &[(&str, &str)], line: &str) -> Run {
        let mut command = coffer();
        command.env_remove("XDG_CONFIG_HOME").env_remove("SSH_AUTH_SOCK");
        command.env("HOME", self.0.path("")).envs(variables.iter().copied()).args(line.split(' '));
        run(command, b"")
    }
}

#[test]
fn flags_go_before_variables_and_these_before_the_chosen_context() {
    let user = User::new();
    assert_eq!(user.types("context use prod"), printed("prod\n"));
    let (host, context) = (("COFFER_HOST", "unix:///env"), ("COFFER_CONTEXT", "test"));
    for (variables, line, expected) in [
        (&[][..], "context env", "tcp://prod:2376"),
        (&[("COFFER_HOST", ""), ("COFFER_CONTEXT", "")], "context env", "tcp://prod:2376"),
        (&[context], "context env", "tcp://test:2376"),
        (&[context, host], "context env", "unix:///env"),
        (&[host], "context env --context test", "tcp://test:2376"),
        (&[host], "--context local context env", "unix:///run/coffer/coffer.sock"),
        (&[context], "--context test context env -H unix:///flag", "unix:///flag"),
    ] {
        let said = user.types_with(variables, line).stdout;
        assert!(said.starts_with(&format!("export DOCKER_HOST='{expected}'\n")), "{line}: {said}");
    }
}

#[test]
fn contexts_are_listed_chosen_and_removed() {
    let user = User::new();
    user.types("context use test");
    let table = "NAME      IDENTITY   LOGIN        ADDRESSES\n\
                 local                             unix:///run/coffer/coffer.sock\n\
                 prod      alice      logged out   prod:2376, b:1\n\
                 test *    alice      logged out   test:2376, b:1\n";
    assert_eq!(user.types("context ls"), printed(table));
    let env = user.types_with(&[("XDG_RUNTIME_DIR", "/run/it's")], "context env").stdout;
    assert!(env.ends_with("=1\nexport DOCKER_CERT_PATH='/run/it'\\''s/coffer/test'\n"), "{env}");
    assert_eq!(user.types("context rm test"), printed("test\n"));
    let left = user.types("context ls --format {{.Name}}:{{.Current}}");
    assert_eq!(left, printed("local:true\nprod:false\n"));
}

#[test]
fn a_login_that_has_ended_has_an_exit_code_of_its_own() {
    let user = User::new();
    for (line, text) in [
        (
            "--context prod secret ls",
            "your login to prod ended at 1970-01-01T00:00:01Z: run 'coffer login --context prod'\n",
        ),
        (
            "--context test can-i read audit",
            "your login to test has ended: run 'coffer login --context test'\n",
        ),
    ] {
        let run = user.types(line);
        assert_eq!((run.code, run.stderr.as_str()), (Some(4), text), "{line}");
    }
}

#[test]
fn commands_for_this_machine_are_refused_while_a_context_is_in_use() {
    let user = User::new();
    user.types("context use prod");
    for line in [
        "swarm init",
        "swarm join --token t a:1",
        "swarm leave --force",
        "swarm unlock",
        "backup save --recipient r -",
    ] {
        let run = user.types(line);
        let is_refused = run.stderr.contains("the context in use is 'prod'");
        assert!(run.code == Some(1) && is_refused, "{line}: {run:?}");
    }
}

#[test]
fn what_cannot_work_is_refused_with_what_to_do() {
    let user = User::new();
    user.0.file(".config/coffer/contexts/cut.json", b"{");
    let line = |addr: &str| format!("login coffer://{addr}/{}", "0".repeat(50));
    for (line, code, text) in [
        ("login", 1, "needs no login"),
        ("logout", 1, "needs no login"),
        ("login coffer://a:1/code", 1, "expected the whole line"),
        (&line("new:1"), 1, "make one with 'ssh-keygen -t ed25519'"),
        (&line("prod:2376"), 1, "add '--name prod'"),
        ("login --context prod", 1, "cannot use the SSH key /nowhere"),
        ("context use none", 1, "there is no context 'none'"),
        ("context rm local", 1, "is built in"),
        ("--context ../x secret ls", 1, "invalid name of a context"),
        ("--context cut secret ls", 1, "run 'coffer context rm cut'"),
        ("access login-line --rotate", 1, "give -y (--yes)"),
        ("access grant bob reader shop*", 125, "'shop-*', not 'shop*'"),
        ("access grant bob boss a", 125, "unknown role"),
        ("access grant bob reader a --for 1h --until never", 125, "cannot be used with"),
        ("access invite bob --role reader", 125, "--names"),
        ("access invite bob --for 1h", 125, "--role"),
        ("access update bob", 125, "--add-user"),
        ("can-i read node/a", 125, "write 'node' alone"),
    ] {
        let run = user.types(line);
        assert!(run.code == Some(code) && run.stderr.contains(text), "{line}: {run:?}");
    }
}

#[test]
fn the_roles_are_a_table_that_says_what_use_is_worth() {
    let said = User::new().types("access roles").stdout;
    let deployer =
        "deployer    s u         s r u w x   s r w x   s         s         -         -\n";
    assert!(said.contains(deployer) && said.contains("'use' keeps a value out of"), "{said}");
}
