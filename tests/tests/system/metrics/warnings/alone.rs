//! What a lone manager warns of, and two. States that take weeks are made by a moved clock.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::root::{RootPlan, issue_root};
use coffer_tests::cluster::nodes;
use coffer_tests::{Node, faketime, skipped, wait_until};

use super::{Watched, cured, form, told};

const DAY: i64 = 86_400;

/// Nodes whose clocks can be moved. `None`, said aloud, where that cannot be.
pub(super) fn with_clocks<const COUNT: usize>() -> Option<[Node; COUNT]> {
    let nodes = nodes::<COUNT>()?;
    if faketime::library().is_none() {
        skipped("needs libfaketime");
        return None;
    }
    Some(nodes.map(|node| {
        let environment = faketime::environment(&node).expect("the library is there");
        node.with_environment(environment)
    }))
}

#[test]
fn two_managers_tell_that_they_are_two_and_how_far_their_clocks_are_apart() {
    let Some(nodes) = with_clocks::<2>() else { return };
    let all = form(&nodes, &[]);
    let watched = [&all[0], &all[1]];
    told("two managers are no safer than one", &watched);
    faketime::step(&nodes[1], 20);
    told("the clocks of managers", &watched);
    // They look for their age once an hour.
    nodes.iter().for_each(|node| faketime::step(node, 80 * DAY));
    cured("the clocks of managers", &watched);
    told("the certificate of manager {name} ends in {} days", &watched);
}

#[test]
fn a_lone_manager_tells_of_its_memory_and_of_a_new_data_key() {
    let Some([node]) = nodes::<1>() else { return };
    let one = Watched::start(&node, &["--memory-budget", "100000"]);
    node.coffer(&["swarm", "init"]).said();

    node.secret("large", &[b'v'; 90_000]);
    told("secrets, configs and services take {} % of the memory budget", &[&one]);
    one.end();
    one.again(&["--memory-budget", "50000"]);
    told("secrets, configs and services fill the memory budget", &[&one]);
    node.coffer(&["secret", "rm", "large"]).said();
    cured("secrets, configs and services fill the memory budget", &[&one]);

    // A new key cannot be kept while something is in the way of its file.
    let in_the_way = node.state_dir().join("cluster/keyring.new");
    fs::create_dir(&in_the_way).unwrap();
    node.secret("small", b"value");
    node.coffer(&["swarm", "rotate-keys", "--detach"]).said();
    told("values are being re-encrypted under a new data key", &[&one]);
    fs::remove_dir(&in_the_way).unwrap();
    cured("values are being re-encrypted under a new data key", &[&one]);
}

#[test]
fn a_lone_manager_tells_of_its_backups_and_of_its_root() {
    let Some([node]) = with_clocks::<1>() else { return };
    let one = Watched::start(&node, &[]);
    node.coffer(&["swarm", "init"]).said();
    faketime::step(&node, DAY + 60);
    told("no backups are scheduled", &[&one]);
    let dir = node.scratch().path("backups");
    fs::create_dir(&dir).unwrap();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o777)).unwrap();
    let recipient = "age1zwlyl6h27gzv0lfntr7fcqrjrzqazap8sy5zylkxwneh7llf0dksu37mwt";
    let schedule = ["swarm", "update", "--backup-every", "2s", "--backup-recipient", recipient];
    node.coffer(&[&schedule[..], &["--backup-dir", dir.to_str().unwrap()]].concat()).said();
    told("the last backup failed on {host}", &[&one]);
    cured("no backups are scheduled", &[&one]);
    faketime::step(&node, DAY + 3_600);
    told("the next backup is {} minutes late", &[&one]);
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o700)).unwrap();
    cured("the next backup is {} minutes late", &[&one]);
    cured("the last backup failed on {host}", &[&one]);

    // None that ends within a year is taken.
    bring_root_that_ends_in(&node, 400);
    faketime::step(&node, 100 * DAY);
    told("the root certificate ends in {} days", &[&one]);
    faketime::step(&node, 450 * DAY);
    told("the root certificate has ended", &[&one]);
    told("the certificate of manager {name} has ended", &[&one]);
}

/// Has the cluster go over to a root of ours.
#[track_caller]
fn bring_root_that_ends_in(node: &Node, days: u64) {
    let random = coffer_os::entropy::source();
    let document = KeyDocument::generate(&random).unwrap();
    let key = SigningKey::parse(document.expose(), &random).unwrap();
    let now_secs = coffer_os::clock::now().secs() - (3_650 - days) * 86_400;
    let plan = RootPlan { cluster: "ours", generation: 1, now_secs, serial: [7; 20] };
    let (certificate, secret) = (node.scratch().path("root.pem"), node.scratch().path("root.key"));
    fs::write(&certificate, issue_root(&plan, &key).unwrap()).unwrap();
    let base64 = coffer_tests::Run::of(Command::new("base64").arg("-w0"), document.expose()).stdout;
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n");
    fs::write(&secret, pem).unwrap();
    let [certificate, secret] = [&certificate, &secret].map(|path| path.to_str().unwrap());
    let brought = ["swarm", "ca", "--rotate", "--ca-cert", certificate, "--ca-key", secret];
    let run = node.coffer(&brought);
    assert_eq!(run.code, Some(0), "{run:?}");
}

#[test]
fn a_manager_that_starts_again_and_again_and_a_locked_one_raise_their_alerts() {
    let Some([node]) = nodes::<1>() else { return };
    let one = Watched::start(&node, &[]);
    node.coffer(&["swarm", "init"]).said();
    for _ in 0..6 {
        assert_eq!(one.alerts_of_ours(), Vec::<String>::new());
        one.kill();
        one.again(&[]);
    }
    wait_until("many elections", || one.alerts().contains(&"CofferElections".to_owned()));
    // What the daemon adds stands on standard error.
    assert_eq!(node.coffer(&["swarm", "update", "--autolock=true"]).code, Some(0));
    one.end();
    one.again(&[]);
    assert!(one.alerts().contains(&"CofferLocked".to_owned()));
    assert_eq!(one.warnings(), [("this manager is locked".to_owned(), true)]);
}
