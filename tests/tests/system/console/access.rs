//! Identities, "who can", and decisions on requests.

use coffer_tests::console::Console;

use crate::access::people::{Person, as_root, serving_nodes};

/// Asserts that a page shows these strings in this order, and returns all of its text.
#[track_caller]
pub(super) fn assert_shows(console: &Console, path: &str, expected: &[&str]) -> String {
    let text = console.get(path).text();
    let mut rest = text.as_str();
    for part in expected {
        let Some((_, after)) = rest.split_once(part) else {
            panic!("no {part:?} in {path}: {text}")
        };
        rest = after;
    }
    text
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn admin_reviews_approves_and_denies_requests() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    node.create_secret("prod-db", b"value");
    let ann = Person::new("ann").invited(&node, "--role admin --names *");
    let bob = Person::new("bob").invited(&node, "--role reader --names shop-*");
    let [admin, requester] =
        [&ann, &bob].map(|person| Console::run(person.coffer_command("console")));
    assert_shows(&admin, "requests", &["No open requests"]);
    let [first, second] = ["reader", "developer"].map(|role| {
        bob.coffer(&format!("access request -q {role} prod-* --for 90m --reason <i>outage"))
            .assert_ok_trimmed()
    });
    assert_shows(
        &admin,
        "access",
        &["Open requests", "bob asked", "bob active reader over shop-*"],
    );
    assert_shows(&requester, "access", &["Your roles reader over shop-*", "may not view"]);

    let review = format!("request?id={first}");
    assert_shows(&admin, &review, &["90m", "<i>outage", "(today: prod-db)", "Approve Deny"]);
    assert_shows(&requester, &review, &["coffer access withdraw"]);
    let grant = "coffer access grant bob reader 'prod-*' --for 90m";
    assert!(!assert_shows(&Console::start(&node), &review, &[grant, "Deny"]).contains("Approve"));
    assert_eq!(requester.post("approve", &[("id", &first)]).status, 403);
    assert!(!admin.get("who?name=prod-db").text().contains("bob"));

    for (action, id) in [("approve", &first), ("approve", &first), ("deny", &second)] {
        let response = admin.post(action, &[("id", id)]);
        assert_eq!(response.status, 303, "{action}: {}", response.text());
    }
    assert!(admin.post("approve", &[("id", &second)]).status >= 400);
    assert_shows(&admin, "requests", &["denied by ann", "approved by ann"]);
    for page in ["who?name=prod-db", "secret?name=prod-db"] {
        assert_shows(&admin, page, &["bob reader over prod-* \u{b7} expires in"]);
    }
    assert!(!admin.get("who?verb=write&name=prod-db").text().contains("bob"));
    assert_eq!(admin.get("request?id=unknown").status, 404);

    as_root(&node, "access group add team bob");
    as_root(&node, "access grant -y team deployer web-*");
    assert_shows(&admin, "who?name=web-key", &["bob", "group team, through a service"]);
}
