//! Tests for additional join tokens and the root CA, using the fake daemon.

use crate::fake::{Fake, ROOT};
use crate::verbs::{failed_run, successful_run};

#[test]
fn token_create_prints_join_command_or_bare_token() {
    let fake = Fake::start();
    let create = |extra_args: &[&str]| {
        let args = ["cluster", "join-token", "create", "--role"];
        fake.run(&[&args[..], extra_args].concat(), b"")
    };
    let command = "To add a manager to this cluster, run the following command:\n\n    \
                   coffer cluster join --token SWMTKN-1-f 127.0.0.1:2377\n\n";
    let expected = |validity| {
        let revoke_hint = "To revoke it, run 'coffer cluster join-token revoke tok3'.\n";
        successful_run(&format!(
            "{command}This token is shown only once. It is valid for {validity}.\n{revoke_hint}"
        ))
    };
    assert_eq!(create(&["manager"]), expected("any number of nodes for 24 hours"));
    let two_uses = create(&["manager", "--ttl", "30m", "--uses", "2"]);
    assert_eq!(two_uses, expected("2 nodes for 30 minutes"));
    let no_expiry = create(&["manager", "--ttl", "0", "--uses", "1"]);
    assert_eq!(no_expiry, expected("one node until it is revoked"));
    assert_eq!(create(&["worker", "-q"]), successful_run("SWMTKN-1-f\n"));
}

#[test]
fn tokens_are_listed_newest_first_without_secrets() {
    let fake = Fake::start();
    let ls = |extra_args: &[&str]| {
        fake.run(&[&["cluster", "join-token", "ls"][..], extra_args].concat(), b"")
    };
    assert_eq!(ls(&["-q"]), successful_run("tok2\ntok1\n"));
    let format = "{{.ID}} {{.Role}} {{.Status}} {{.Uses}} {{.Expires}}";
    let rows = "tok2 worker used up 2/2 never\ntok1 manager good 0 never\n";
    assert_eq!(ls(&["--format", format]), successful_run(rows));
    let table = ls(&[]).stdout;
    assert!(
        table.starts_with("ID        ROLE      STATUS    USES      EXPIRES   CREATED"),
        "{table}"
    );
}

#[test]
fn root_certificate_is_printed_verbatim() {
    let fake = Fake::start();
    assert_ne!(fake.run(&["cluster", "ca"], b"").code, Some(0), "there is no cluster yet");
    fake.run(&["cluster", "init"], b"");
    assert_eq!(fake.run(&["cluster", "ca"], b""), successful_run(ROOT));
}

#[test]
fn revoke_continues_after_error() {
    let fake = Fake::start();
    let run = fake.run(&["cluster", "join-token", "revoke", "other", "tok1"], b"");
    assert_eq!(run, failed_run("tok1\n", "token other not found\n"));
}

#[test]
fn invalid_token_options_are_rejected_locally() {
    let fake = Fake::start();
    for (extra_args, text) in [
        (&["--role", "leader"][..], "unknown role leader"),
        (&[], "--role <ROLE>"),
        (&["--role", "worker", "--ttl", "tomorrow"], "expected a duration such as 90s"),
        (&["--role", "worker", "--uses", "0"], "--uses <N>"),
    ] {
        let run = fake.run(&[&["cluster", "join-token", "create"][..], extra_args].concat(), b"");
        assert!(run.code != Some(0) && run.stderr.contains(text), "{run:?}");
    }
    let run = fake.run(&["cluster", "join-token", "--rotate", "ls"], b"");
    assert_eq!(run, failed_run("", "unknown role ls\n"), "only the default tokens can be rotated");
}
