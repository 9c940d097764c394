//! Tests for volumes and their underlying services, using the fake daemon.

use std::process::Stdio;

use crate::fake::Fake;
use crate::support::coffer;
use crate::verbs::{failed_run, successful_run};

#[test]
fn volume_can_be_created_updated_listed_and_removed() {
    let fake = Fake::start();
    for name in ["db-password", "api-key"] {
        fake.run(&["secret", "create", name, "-"], b"v");
    }
    let create_args = ["volume", "create", "-d", "shop", "--secret", "db-password"];
    let run =
        fake.run(&[&create_args[..], &["--constraint", "node.labels.tier==web"]].concat(), b"");
    let mount = "type=volume,volume-driver=coffer,source=shop,target=/run/secrets";
    let expected = format!("shop\nTo use it: docker service create --mount {mount} IMAGE\n");
    assert_eq!(run, successful_run(&expected));
    let spec = || fake.state().services["shop"].spec.clone().unwrap();
    let initial = spec();
    assert!(initial.is_global && initial.labels.contains_key("coffer.volume"), "{initial:?}");
    assert_eq!(
        (initial.command.join(" ").as_str(), initial.constraints.len()),
        ("sleep infinity", 1)
    );
    let list = || fake.run(&["volume", "ls", "--format", "{{.Name}}: {{.Secrets}}"], b"");
    assert_eq!(list(), successful_run("shop: db-password\n"));
    let update_args = ["volume", "update", "-d", "--secret-rm", "db-password", "--secret-add"];
    let run = fake.run(&[&update_args[..], &["api-key", "shop"]].concat(), b"");
    assert_eq!(run, successful_run("shop\n"));
    assert_eq!(list(), successful_run("shop: api-key\n"));
    assert_eq!(fake.run(&["volume", "rm", "--force", "shop"], b""), successful_run("shop\n"));
    assert_eq!(fake.run(&["volume", "ls", "-q"], b""), successful_run(""));
}

#[test]
fn volume_rm_finishes_with_closed_stdout() {
    let fake = Fake::start();
    fake.run(&["secret", "create", "pw", "-"], b"v");
    for name in ["a", "b"] {
        fake.run(&["volume", "create", "-d", name, "--secret", "pw"], b"");
    }
    let mut command = coffer();
    command.args(["volume", "rm", "--force", "a", "b", "-H"]);
    command.arg(format!("unix://{}", fake.socket().display()));
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let output = command.stdout(writer).stderr(Stdio::piped()).output().unwrap();
    assert_eq!((output.status.code(), output.stderr.as_slice()), (Some(0), &b""[..]));
    assert!(fake.state().services.is_empty());
}

#[test]
fn volume_commands_exclude_ordinary_services() {
    let fake = Fake::start();
    fake.run(&["service", "create", "-d", "--name", "web", "--", "true"], b"");
    let refused = failed_run("", "web is a service, not a volume: use 'coffer service'\n");
    assert_eq!(fake.run(&["volume", "rm", "web"], b""), refused);
    assert_eq!(fake.run(&["volume", "ls", "-q"], b""), successful_run(""));
    assert!(fake.state().services.contains_key("web"));
}

#[test]
fn volume_file_names_must_be_unique() {
    let fake = Fake::start();
    let create_args = ["volume", "create", "shop", "--secret", "app", "--config", "app"];
    let run = fake.run(&create_args, b"");
    assert_eq!(run, failed_run("", "duplicate config target for app not allowed\n"));
}

#[test]
fn volume_rejects_env_field() {
    let fake = Fake::start();
    let advice = "volumes cannot set environment variables: remove env=DB";
    for (verb, flag) in [("create", "--secret"), ("update", "--secret-add")] {
        let run = fake.run(&["volume", verb, "shop", flag, "source=x,env=DB"], b"");
        assert!(run.code != Some(0) && run.stderr.contains(advice), "{run:?}");
    }
}
