//! Tests a `coffer` login from invitation to logout.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;

use crate::access::people::{
    LOGIN_ENDED, Person, api_addr, as_root, assert_refused, serving_nodes,
};

const WHO: &str = "whoami --format {{.Identity}}";

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn invitation_is_single_use_and_bound_to_its_cluster() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let line = as_root(&node, "access invite -q alice");
    let alice = Person::new("alice");
    let mallory = Person::new("mallory");
    // If the root digest is wrong, the client does not send the invitation code, so the code
    // remains valid.
    let digest = line.split('/').nth(3).unwrap();
    let wrong_digest = format!("login {}", line.replace(digest, &"0".repeat(digest.len())));
    assert_refused(
        alice.coffer(&wrong_digest),
        "its certificate was not issued by this cluster's API root",
    );
    assert_eq!(alice.coffer("context ls -q").assert_ok_trimmed(), "local");
    alice.coffer(&format!("login {line}")).assert_ok();
    assert_eq!(alice.coffer(WHO).assert_ok_trimmed(), "alice");
    let (without_code, code) = line.rsplit_once('/').unwrap();
    for (line, reason) in [(&*line, "was already used"), (without_code, "is not registered")] {
        let output = assert_refused(mallory.coffer(&format!("login {line}")), reason);
        assert!(!output.contains(code), "{output}");
    }
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn login_is_private_revocable_and_survives_a_dead_address() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let alice = Person::new("alice").invited(&node, "");
    let dir = alice.session_dir();
    let copy = alice.home().path("copy");
    let mode = |file| fs::metadata(dir.join(file)).unwrap().permissions().mode() & 0o777;
    assert_eq!([".", "key.pem"].map(mode), [0o700, 0o600]);

    fs::create_dir(&copy).unwrap();
    for file in ["cert.pem", "key.pem"] {
        fs::copy(dir.join(file), copy.join(file)).unwrap();
    }
    assert_eq!(alice.coffer("logout").assert_ok_trimmed(), "Logged out of work.");
    fs::rename(copy, &dir).unwrap();
    assert_eq!(
        alice.coffer(WHO).code,
        LOGIN_ENDED,
        "a copy of the key should be useless after logout"
    );

    let file = alice.home().path(".config/coffer/contexts/work.json");
    let mut context: Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    let dead_addr = api_addr(&node).replace(":2376", ":1");
    context["Addresses"] = [dead_addr, api_addr(&node)].as_slice().into();
    fs::write(&file, context.to_string()).unwrap();
    alice.coffer("login").assert_ok();
    assert_eq!(alice.coffer(WHO).assert_ok_trimmed(), "alice");
    assert!(alice.coffer("context env").assert_ok().contains(&api_addr(&node)));
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn new_api_root_requires_a_new_login_line() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let alice = Person::new("alice").invited(&node, "");
    let line = as_root(&node, "access login-line --rotate --yes");
    assert_refused(alice.coffer("login"), "coffer access login-line");
    assert_refused(alice.coffer(&format!("login {line}")), "add '--name work'");
    alice.coffer(&format!("login {line} --name work")).assert_ok();
    assert_eq!(alice.coffer(WHO).assert_ok_trimmed(), "alice");
}
