//! Tests for volumes and their underlying services, using the fake daemon.

use crate::fake::Fake;
use crate::verbs::failed_run;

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
