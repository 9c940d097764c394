//! Follows the console's links under every role, so that new screens are checked too.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use coffer_tests::console::{Console, Response, unescape};
use coffer_tests::{Node, wait_until};
use data_encoding::{BASE64_NOPAD, HEXLOWER};

use crate::access::people::{Person, as_root, serving_nodes, words};

/// Text that breaks out of an element or an attribute unless it is escaped.
const MARKUP: &str = "'zq\"zq><zq>";
const ENCODED_MARKUP: &str = "%27zq%22zq%3E%3Czq%3E";
const VALUE: &str = "plaintext-4711-never-shown";
/// The prefix of another team's names.
const FOREIGN: &str = "zebra";

const ALL: &str = "reader deployer developer operator auditor admin";
const ALL_BUT_READER: &str = "deployer developer operator auditor admin";
/// A screen, some text on it, and the roles that can see this text with a binding on `*`.
const SCREENS: [(&str, &str, &str); 15] = [
    ("overview", "Manager, leader", ALL_BUT_READER),
    ("secrets", "shop-db", ALL),
    ("secrets?folder=shop-app/", "login", ALL),
    ("compare?folder=shop-app/&folder=shop-test/", "Missing", ALL),
    ("exposure?subject=shop-db%401", "shop-db", ALL),
    ("configs", "shop-conf", ALL),
    ("deleted", "shop-old", ALL),
    ("secret?name=shop-db", MARKUP, ALL),
    ("config?name=shop-conf", MARKUP, ALL),
    ("services", "shop-web", ALL_BUT_READER),
    ("service?name=shop-web", "shop-db", ALL_BUT_READER),
    ("volumes", "shop-files", ALL_BUT_READER),
    ("certificates", "www.shop.example", ALL_BUT_READER),
    ("access", "requester", "auditor admin"),
    ("audit?object=shop-db", "root", "operator auditor admin"),
];

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn screens_respect_roles_escape_markup_and_hide_values() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    populate(&node);
    let objects = || {
        as_root(&node, "secret ls -q")
            + &as_root(&node, "secret versions shop-db --format {{.Version}}")
    };
    let before = objects();

    let root = Console::start(&node);
    let pages = crawl(&root, &[]);
    for path in ["secrets", "access", "audit", "service?name=shop-broken"] {
        assert!(pages[path].text().contains("<zq>"), "{path}: {}", pages[path].text());
    }
    inject_into_parameters(&root, &pages);

    let person = Person::new("viewer").invited(&node, "");
    let console = Console::run(person.coffer_command("console"));
    crawl(&console, &[FOREIGN]);
    for role in words(ALL) {
        node.coffer(&["access", "grant", "-y", "viewer", role, "*"]).assert_success();
        let pages = crawl(&console, &[]);
        for (path, text, roles) in SCREENS {
            let page = pages[path].text();
            assert_eq!(page.contains(text), roles.contains(role), "{role} on {path}: {page}");
        }
        node.coffer(&["access", "revoke", "viewer", role, "*"]).assert_success();

        node.coffer(&["access", "grant", "viewer", role, "shop-*"]).assert_success();
        assert!(crawl(&console, &[FOREIGN])["secrets"].body.contains("shop-db"), "{role}");
        assert!(matches!(console.get("secret?name=zebra-db").status, 403 | 404), "{role}");
        node.coffer(&["access", "revoke", "viewer", role, "shop-*"]).assert_success();
    }
    assert_eq!(objects(), before, "a GET request changed something");
}

/// Creates objects for two teams, with markup wherever the cluster accepts it.
fn populate(node: &Node) {
    let run = |line: String, input: &str| {
        node.coffer_with_input(&words(&line), input.as_bytes()).assert_success()
    };
    let label = format!("--label {MARKUP}={MARKUP}");
    let object = serde_json::json!({ MARKUP: VALUE }).to_string();

    for team in ["shop", FOREIGN] {
        let dir = node.scratch().path(team);
        run(format!("secret create {label} --json {team}-app/login -"), &object);
        for line in [
            format!("secret create {label} --expires 1d {team}-db -"),
            format!("secret create {label} {team}-old -"),
            format!("secret rm {team}-old"),
            format!("config create {label} {team}-conf -"),
            format!(
                "service create -d --name {team}-web {label} -e KEY={VALUE} --secret shop-db --config {team}-conf -- sleep 600"
            ),
            format!("volume create -d --secret shop-db {team}-files"),
            format!("cert profile create {team}-tls --dns .{team}.example"),
            format!("cert issue -o {} --profile {team}-tls www.{team}.example", dir.display()),
        ] {
            run(line, VALUE);
        }
    }

    run("secret rotate shop-db -".to_owned(), &format!("{VALUE}-2"));
    run(
        format!(
            "service create -d --name shop-broken --restart-condition none --secret shop-db -- /{MARKUP}"
        ),
        "",
    );
    wait_until("the task's error", || {
        as_root(node, "service ps --no-trunc shop-broken").contains("Rejected")
    });

    let requester = Person::new("requester").invited(node, "--role reader --names zebra-conf");
    for team in ["shop", FOREIGN] {
        requester
            .coffer(&format!("access request reader {team}-db --for 1h --reason {MARKUP}"))
            .assert_success();
    }
    // A name cannot contain markup, but the attempt reaches the audit log.
    assert_eq!(requester.coffer(&format!("secret inspect {MARKUP}")).code, Some(1));
}

/// Checks every reachable screen and its stream. Of the links that differ only in the values of
/// their filters, it follows the first.
fn crawl(console: &Console, hidden: &[&str]) -> BTreeMap<String, Response> {
    let mut queue: VecDeque<_> = SCREENS.iter().map(|(path, ..)| (*path).to_owned()).collect();
    let mut seen: BTreeSet<_> = queue.iter().map(|path| link_pattern(path)).collect();
    let mut pages = BTreeMap::new();

    while let Some(path) = queue.pop_front() {
        let page = console.get(&path);
        let is_dead = page.body.contains("no such page");
        assert!(
            matches!(page.status, 200 | 303 | 403 | 404) && !is_dead,
            "{path}: {}",
            page.text()
        );
        assert_harmless(&path, &format!("{}{}", page.head, page.body), hidden);

        for link in attributes(&page.body, "href") {
            let link = link.split('#').next().unwrap();
            assert!(
                !link.split('?').next().unwrap().contains([':', '/']),
                "{path} links to {link}"
            );
            if seen.insert(link_pattern(link)) {
                queue.push_back(link.to_owned());
            }
        }

        for feed in attributes(&page.body, "data-feed") {
            if feed.starts_with("live-") && seen.insert(link_pattern(&feed)) {
                let mut stream = console.stream(&feed);
                stream.wait_for(">Live<");
                assert_harmless(&feed, &stream.received, hidden);
            }
        }

        pages.insert(path, page);
    }
    pages
}

/// Puts markup into each parameter of each link and form, one at a time.
fn inject_into_parameters(console: &Console, pages: &BTreeMap<String, Response>) {
    let mut seen = BTreeSet::new();
    for (link, page) in pages {
        let (path, query) = link.split_once('?').unwrap_or((link, ""));
        let param_names = query.split('&').map(|pair| key(pair).to_owned());
        for name in param_names.chain(attributes(&page.body, "name")) {
            if seen.insert((path, name.clone())) {
                let rest: Vec<_> = query.split('&').filter(|pair| key(pair) != name).collect();
                let link = format!("{path}?{name}={ENCODED_MARKUP}&{}", rest.join("&"));
                assert_harmless(&link, &console.get(&link).body, &[]);
            }
        }
    }
}

fn assert_harmless(path: &str, response: &str, hidden: &[&str]) {
    let prefix = &VALUE.as_bytes()[..12];
    let base64 = BASE64_NOPAD.encode(prefix);
    let hex = HEXLOWER.encode(prefix);
    for text in [VALUE, &base64, &hex, "<zq", "\"zq", "'zq", " style="].iter().chain(hidden) {
        let line = response.lines().find(|line| line.contains(text));
        assert_eq!(line, None, "{path} contains {text}");
    }
}

fn attributes(html: &str, name: &str) -> Vec<String> {
    let prefix = format!(" {name}=\"");
    html.split(&prefix).skip(1).map(|rest| unescape(rest.split('"').next().unwrap())).collect()
}

/// Removes the values of a link's parameters, unless it leads to the page of one object.
fn link_pattern(link: &str) -> String {
    if link.contains("?name=shop") {
        return link.to_owned();
    }
    link.split(['?', '&']).map(|pair| if key(pair) == "kind" { pair } else { key(pair) }).collect()
}

fn key(pair: &str) -> &str {
    pair.split('=').next().unwrap()
}
