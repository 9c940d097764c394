//! The lists of secrets and configs: folders, search, paging and the trash.

mod speed;

use coffer_tests::cluster;
use coffer_tests::console::{Console, unescape};
use coffer_tests::node::Node;
use coffer_tests::wire::{Wire, field, varint_field};

use crate::access::people::{Person, as_root, serving_nodes};

/// Creates secrets in one call. Each has two labels.
pub(super) fn create_secrets(node: &Node, names: impl Iterator<Item = String>) {
    let label = |key: &[u8], value: &[u8]| field(2, &[field(1, key), field(2, value)].concat());
    let labels = [label(b"env", b"production"), label(b"owner", b"platform")].concat();
    let values = names.flat_map(|name| {
        let spec = [field(1, name.as_bytes()), labels.clone()].concat();
        field(1, &[field(1, &spec), field(2, &[b'x'; 64])].concat())
    });
    Wire::of(node).call("/coffer.v1.Secrets/Create", values.collect()).unwrap();
}

/// Returns the value of each attribute that `prefix`, such as `href=`, introduces.
fn attributes(html: &str, prefix: &str) -> Vec<String> {
    html.split(prefix).skip(1).map(|rest| unescape(rest.split('"').nth(1).unwrap())).collect()
}

/// Returns the full names of the folders and objects on all pages of a list.
fn names(console: &Console, path: &str) -> Vec<String> {
    let page = console.get(path);
    assert_eq!(page.status, 200, "{path}: {}", page.text());
    let links = attributes(&page.body, r#"class="name" href="#);
    assert!(links.len() <= 50, "{path} has {} rows", links.len());
    let page_names = links.iter().map(|link| link.split_once('=').unwrap().1.to_owned());
    let next_links = attributes(&page.body, r#"rel="next" href="#);
    page_names.chain(next_links.iter().flat_map(|link| names(console, link))).collect()
}

#[track_caller]
fn assert_shows(console: &Console, path: &str, expected: &str) {
    let text = console.get(path).text();
    assert!(text.contains(expected), "{path} lacks {expected:?}: {text}");
}

#[test]
fn pages_list_every_entry_exactly_once() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    assert_shows(&console, "secrets", "No secrets yet");
    assert_shows(&console, "configs", "No configs yet");
    let series = |pattern: &str| -> Vec<_> {
        (100..160).map(|n| pattern.replace('#', &n.to_string())).collect()
    };
    // A folder with fewer entries is shown as one table.
    let large = |suffix: &str| Vec::from_iter((100..610).map(|n| format!("z/{n}{suffix}")));
    create_secrets(&node, ["A#", "f#/one", "f#/two"].into_iter().flat_map(series));
    create_secrets(&node, ["", "/x"].into_iter().flat_map(large));
    let top_level = [series("f#/"), vec!["z/".to_owned()], series("A#")].concat();
    assert_eq!(names(&console, "secrets"), top_level);
    let mut mixed = names(&console, "secrets?folder=z");
    mixed.sort_by_key(String::len);
    assert_eq!(mixed, [large(""), large("/")].concat());
    assert_eq!(names(&console, "secrets?q=TWO"), series("f#/two"));
    assert_shows(&console, "secrets?folder=z/100/", "Secrets / z / 100 ");
    let missing = console.get("secrets?folder=call-this-number").text();
    assert!(missing.contains("Nothing here") && !missing.contains("this-number"), "{missing}");
    assert_shows(&console, "secrets?q=a+b+c+d+e+f+g+h+i", "at most 8 words");
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn folders_and_searches_respect_permissions_through_a_follower() {
    let nodes = serving_nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let [leader, follower] = &nodes;
    create_secrets(
        leader,
        ["bank/db", "prod/bank/db", "prod/shop/DB", "prod/\u{c4}rger"]
            .map(String::from)
            .into_iter(),
    );
    as_root(leader, "secret create token --generate -l a=1 -l b -l c -l Team=Red --expires 3d");
    as_root(leader, "secret create session --generate --rotate-every 7d");
    leader.coffer_with_input(&["config", "create", "etc/site", "-"], b"contents").assert_success();
    let ann = Person::new("ann").invited(follower, "");
    as_root(leader, "access grant ann developer prod/shop/* --yes");
    let root = Console::start(follower);
    let team = Console::run(ann.coffer_command("console"));
    for (path, root_names, team_names) in [
        ("secrets", "bank/ prod/ session token", "prod/"),
        ("secrets?folder=prod/", "prod/bank/ prod/shop/ prod/%C3%84rger", "prod/shop/"),
        ("secrets?folder=bank/", "bank/db", ""),
        ("secrets?q=db", "bank/db prod/bank/db prod/shop/DB", "prod/shop/DB"),
        ("secrets?q=platform+shop", "prod/shop/DB", "prod/shop/DB"),
        ("secrets?q=%C3%A4rger", "prod/%C3%84rger", ""),
        ("secrets?q=team%3Dred", "token", ""),
        ("secrets?expires=30d", "token", ""),
        ("secrets?expires=past", "", ""),
        ("configs", "etc/", ""),
        ("configs?q=SITE", "etc/site", ""),
        ("configs?q=contents", "", ""),
    ] {
        assert_eq!(
            [&root, &team].map(|console| names(console, path).join(" ")),
            [root_names, team_names],
            "{path}"
        );
    }
    for cell in ["token Team=Red a=1 b +1 more 1 ", "Soon in 3 days", "in 7 days"] {
        assert_shows(&root, "secrets", cell);
    }
    assert_eq!(as_root(follower, "secret ls -f search=RED --format {{.Name}}"), "token");
    for (is_brief, has_value) in [(0, true), (1, false)] {
        let response =
            Wire::of(follower).call("/coffer.v1.Configs/List", varint_field(371, is_brief));
        assert_eq!(String::from_utf8_lossy(&response.unwrap()).contains("contents"), has_value);
    }

    as_root(leader, "secret rm session");
    leader.coffer(&["secret", "undelete", "session"]).assert_success();
    assert_shows(&root, "secrets?q=session", "Paused");

    let id = leader.create_secret("foreign", b"x");
    as_root(leader, "secret rm foreign");
    assert_shows(&team, "deleted", "The trash is empty");
    let refused = team.post("undelete", &[("id", &id)]);
    assert!(refused.status == 404 && !refused.body.contains("foreign"), "{refused:?}");
}

#[test]
fn undelete_restores_the_chosen_secret_once() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    let [older, newer, _] = ["db", "db", "other"].map(|name| {
        let id = node.create_secret(name, b"x");
        as_root(&node, &format!("secret rm {name}"));
        id
    });
    let ids = attributes(&console.get("deleted?q=DB").body, r#"name="id" value="#);
    assert_eq!(ids, [older.as_str(), newer.as_str()]);
    for _ in 0..2 {
        let response = console.post("undelete", &[("id", &older)]);
        assert_eq!((response.status, response.header("location")), (303, Some("secret?name=db")));
    }
    let refused = console.post("undelete", &[("id", &newer)]).text();
    assert!(refused.contains("Name in use") && refused.contains("coffer secret mv"), "{refused}");
    assert_eq!(as_root(&node, "secret ls -q"), older);
}
