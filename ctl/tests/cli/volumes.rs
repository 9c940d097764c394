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
