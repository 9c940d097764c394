//! A folder's table, its changes and their undoing, the comparison of folders, and the forms that
//! delete, rename or copy one secret.

use coffer_tests::console::{Console, Response, unescape};
use coffer_tests::{Node, cluster};

use super::value::{Fields, assert_shows, submit};
use crate::access::people::{Person, as_root, serving_nodes, words};
use crate::secrets::environments::import;

/// A folder's table, as the script would submit it.
pub(crate) struct Table<'a> {
    console: &'a Console,
    folder: &'a str,
    seen: Vec<(String, String)>,
}

impl<'a> Table<'a> {
    fn load(console: &'a Console) -> Self {
        Self::of(console, "prod/")
    }

    pub(crate) fn of(console: &'a Console, folder: &'a str) -> Self {
        let page = console.get(&format!("secrets?folder={folder}")).body;
        let seen = page.split("data-name=").skip(1).map(|row| {
            let parts = Vec::from_iter(row.splitn(5, '"'));
            (format!("seen:{}", parts[1]), parts[3].to_owned())
        });
        Self { console, folder, seen: seen.collect() }
    }

    fn post(&self, action: &str, edits: &Fields) -> Response {
        let seen = self.seen.iter().map(|(key, index)| (key.as_str(), index.as_str()));
        let fields = seen.chain([("folder", self.folder)]).chain(edits.iter().copied());
        self.console.post(action, &Vec::from_iter(fields))
    }

    fn save_reviewed(&self, review: &Response, edits: &Fields) -> Response {
        let button = review.body.split_once("data-action=\"save\" value=\"");
        let fingerprint = button.unwrap_or_else(|| panic!("{}", review.text())).1.split('"').next();
        self.post("save", &[edits, &[("reviewed", fingerprint.unwrap())]].concat())
    }

    pub(crate) fn save(&self, edits: &Fields) -> Response {
        self.save_reviewed(&self.post("review", edits), edits)
    }
}

#[track_caller]
fn follow(console: &Console, redirect: &Response) -> Response {
    assert_eq!(redirect.status, 303, "{}", redirect.text());
    console.get(redirect.header("location").unwrap())
}

#[track_caller]
fn contents(node: &Node) -> String {
    as_root(node, "secret read prod/").replace('\n', " ")
}

#[test]
fn edits_through_a_follower_are_one_reversible_change() {
    let nodes = cluster::nodes::<2>();
    let _daemons = cluster::form(&nodes);
    let [leader, follower] = &nodes;
    import(leader, "prod/", "A=hush-a\nB=hush-b\nC=hush-c\nD=hush-d");
    leader.coffer(&words("volume create -d shop --folder prod/ --node self")).assert_success();
    let console = Console::start(follower);
    let before = contents(leader);
    let table = Table::load(&console);
    let paste = ("paste", "# comment\nD=hush-d\nF=$HOME");
    let edits = [("set:A", "hush-2\n"), ("set:B", ""), ("remove:C", ""), ("add:E", "e"), paste];

    let review = table.post("review", &edits);
    let rows = "A Change B Change C Delete E Add F line 3 Add D line 2 Unchanged";
    assert_shows(&review, 200, &["5 changes in prod/", rows, "Volume shop", "the '$' in F"]);
    assert_shows(&review, 200, &["The new value of B is empty"]);
    let spaced = table.post("review", &[("set:A", "hush "), ("show", "true")]);
    assert_shows(&spaced, 200, &["value of A ends with a space", "hush (ends with a space)"]);
    assert!(!review.body.contains("hush") && contents(leader) == before);
    let values = table.post("review", &[&edits[..], &[("show", "true")]].concat());
    assert_shows(&values, 200, &["A hush-a hush-2 Change", "C hush-c Delete"]);

    let saved = follow(&console, &table.save_reviewed(&review, &edits));
    assert_shows(&saved, 200, &["Change saved", "A Changed from v1 to v2", "C Moved to the trash"]);
    let after = contents(leader);
    assert_eq!(after, "A=hush-2 B= D=hush-d E=e F='$HOME'");
    console.stream("live-change?number=1").wait_for("shop 1 of 1 nodes ready");
    let audit = console.get("audit?call=Secrets/Rotate&log=changes").text();
    assert!(audit.contains(" changed prod/"), "{audit}");

    // The second time is a double click.
    submit(&console, &saved, "undo", &[]);
    let undone = follow(&console, &submit(&console, &saved, "undo", &[]));
    assert_shows(&undone, 200, &["Change undone", "Redo"]);
    assert_eq!(contents(leader), before);
    follow(&console, &submit(&console, &undone, "undo", &[]));
    assert_eq!(contents(leader), after);
}

#[test]
fn two_wrong_values_are_undone_by_following_links() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    import(&node, "prod/", "LEVEL=info");
    as_root(&node, "secret update --expires 3d prod/LEVEL");
    let first = follow(&console, &Table::load(&console).save(&[("set:LEVEL", "boom")]));
    assert_shows(&first, 200, &["You changed LEVEL", "LEVEL loses its expiry date"]);
    let second = follow(&console, &Table::load(&console).save(&[("set:LEVEL", "wrong")]));
    assert!(second.body.contains("href=\"change?number=1\">Earlier change"), "{second:?}");

    let replaced = console.get("change?number=1");
    assert_shows(&replaced, 200, &["Change replaced", "Later change"]);
    assert!(!replaced.body.contains("id=\"progress\""), "{replaced:?}");
    follow(&console, &submit(&console, &second, "undo", &[]));
    let undone = follow(&console, &submit(&console, &first, "undo", &[]));
    assert_shows(&undone, 200, &["LEVEL Back at v1"]);
    assert_eq!(contents(&node), "LEVEL=info");
}

#[test]
fn concurrent_changes_are_never_overwritten() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    import(&node, "prod/", "A=1\nB=1\nGONE=1");
    let table = Table::load(&console);
    import(&node, "prod/", "A=theirs\nNEW=theirs");
    as_root(&node, "secret rm prod/GONE");
    for (edit, expected) in [
        (("set:A", "mine"), "Someone changed A"),
        (("remove:A", ""), "Someone changed A"),
        (("paste", "A=mine"), "Someone changed A"),
        (("add:NEW", "mine"), "Someone added NEW"),
        (("set:GONE", "mine"), "Someone deleted GONE"),
    ] {
        for action in ["review", "save"] {
            assert_shows(&table.post(action, &[edit, ("set:B", "2")]), 409, &[expected]);
        }
    }

    // The page for pasting has no table, so only the review shows what is replaced.
    let no_table = Table { console: &console, folder: "prod/", seen: Vec::new() };
    let paste = [("paste", "A=mine\nB=mine")];
    let review = no_table.post("review", &paste);
    import(&node, "prod/", "A=later");
    assert_shows(&no_table.save_reviewed(&review, &paste), 409, &["changed since your review"]);
    assert_eq!(contents(&node), "A=later B=1 NEW=theirs");

    let saved = follow(&console, &table.save(&[("set:B", "2"), ("add:C", "3")]));
    import(&node, "prod/", "B=theirs");
    assert_shows(&submit(&console, &saved, "undo", &[]), 409, &["A later change to B"]);
    assert_eq!(contents(&node), "A=later B=theirs C=3 NEW=theirs");
}

#[test]
fn pasted_file_is_bounded_and_reported_line_by_line() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    let table = Table::load(&console);
    let text = "A=1\nhush hush=hush\nhush\nA=2\nC=\"\\0000\"\nD='hush\nE=hush";
    let review = table.post("review", &[("paste", text)]);
    let lines = ["line 2: expected", "line 3: expected", "Line 4 sets A again", "line 5: "];
    assert_shows(&review, 400, &[&lines[..], &["line 6: unterminated quote"]].concat());
    assert!(!review.body.contains("hush") && !review.body.contains("Save as"), "{review:?}");
    let many = String::from_iter((0..=1000).map(|number| format!("V{number}=1\n")));
    assert_shows(&table.post("review", &[("paste", &many)]), 400, &["at most 1000 secrets"]);
    assert_shows(&table.post("review", &[("paste", &"#".repeat(1_100_000))]), 400, &["over 1 MiB"]);
    follow(&console, &table.save(&[("paste", many.split_once('\n').unwrap().1)]));
    assert_eq!(Table::load(&console).seen.len(), 1000);
}

#[test]
fn only_a_post_compares_or_copies_values() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    import(&node, "prod/shop/", "SAME=hush-1\nURL=hush-prod");
    import(&node, "staging/shop/", "SAME=hush-1\nURL=hush-staging\nFLAG=hush-flag");
    let reads = || node.coffer(&words("audit --call Secrets/Read --format {{.Call}}")).stdout;
    let reads_before = reads();
    assert_shows(&console.get("compare?folder=prod/shop"), 200, &["Compare it with staging/shop/"]);
    let names = console.get("compare?folder=prod/shop&folder=staging/shop/");
    let missing = "FLAG Missing Copy from staging/shop/ Set";
    assert_shows(&names, 200, &["3 names: 1 missing", missing, "SAME Set Set URL Set Set"]);
    let copy = |name: &str| {
        console.get(&format!("copy?source=staging/shop/{name}&target=prod/shop/{name}"))
    };
    let forms = ["FLAG", "URL"].map(copy);
    assert_eq!(reads(), reads_before);

    let folders = [("folder", "prod/shop/"), ("folder", "staging/shop/")];
    let differences = console.post("compare", &folders);
    assert_shows(&differences, 200, &["1 with different values", "URL Value A", "SAME Same Same"]);
    assert!(!differences.body.contains("hush") && reads() != reads_before);
    let values = console.post("compare", &[&folders[..], &[("show", "true")]].concat());
    assert_shows(&values, 200, &["Value B hush-staging"]);
    assert!(values.header("refresh").unwrap().starts_with("30;"));

    for form in &forms {
        follow(&console, &submit(&console, form, "copy", &[]));
        assert_shows(&submit(&console, form, "copy", &[]), 409, &["changed after you opened"]);
    }
    assert_eq!(as_root(&node, "secret diff prod/shop/ staging/shop/"), "The folders are the same.");
}

#[test]
fn one_secret_gets_an_expiry_and_is_renamed_and_deleted() {
    let node = Node::for_test();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    import(&node, "prod/", "A=1\nB=2");
    node.coffer(&words("volume create -d shop --folder prod/ --env")).assert_success();
    let stale_form = console.get("delete?name=prod/A");
    let expiry = console.get("expiry?name=prod/A");
    let refused = submit(&console, &expiry, "expiry", &[("expires", "someday")]);
    assert!(refused.status == 400 && refused.body.contains("value=\"someday\""), "{refused:?}");
    let page = follow(&console, &submit(&console, &expiry, "expiry", &[("expires", "90d")]));
    assert_shows(&page, 200, &["Expiry in 90 days"]);
    assert_shows(&submit(&console, &stale_form, "delete", &[]), 409, &["after you opened"]);

    // The first is no valid variable, and the second is outside the volume's folder.
    for (number, name) in [(1, "prod/1A"), (2, "old/prod/A")] {
        let target = [("target", name)];
        let warning = submit(&console, &console.get("rename?name=prod/A"), "rename", &target);
        assert_shows(&warning, 200, &["will lose A"]);
        let renamed = follow(&console, &submit(&console, &warning, "rename", &target));
        assert_shows(&renamed, 200, &["You renamed", "coffer secret mv"]);
        let folder = console.get("secrets?folder=prod/");
        assert!(folder.body.contains(&format!("change?number={number}")), "{folder:?}");
        follow(&console, &submit(&console, &renamed, "undo", &[]));
        assert_eq!(contents(&node), "A=1 B=2");
    }
    let target = [("target", "prod/C")];
    let warning = submit(&console, &console.get("rename?name=prod/A"), "rename", &target);
    assert_shows(&warning, 200, &["followed by volume shop", "Rename anyway"]);
    assert_eq!(contents(&node), "A=1 B=2");
    follow(&console, &submit(&console, &warning, "rename", &target));
    assert_eq!(contents(&node), "B=2 C=1");

    let saved =
        follow(&console, &submit(&console, &console.get("delete?name=prod/C"), "delete", &[]));
    assert_eq!(contents(&node), "B=2");
    follow(&console, &submit(&console, &saved, "undo", &[]));
    assert_eq!(contents(&node), "B=2 C=1");
    assert_shows(&console.get("volume?name=shop"), 200, &["prod/ Follows this folder"]);
}

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn buttons_match_the_users_permissions() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    import(&node, "prod/", "A=hush\nB=hush\nOLD=hush");
    import(&node, "staging/", "A=hush");
    as_root(&node, "secret rm prod/OLD");
    let ann = Person::new("ann").invited(&node, "");
    let console = Console::run(ann.coffer_command("console"));
    let comparison = "compare?folder=prod/&folder=staging/";
    as_root(&node, "access grant -y ann auditor staging/*");
    assert_shows(&console.get(comparison), 200, &["0 missing", "A Hidden from you Set"]);
    let pages = ["secrets", "secrets?folder=prod/", "secret?name=prod/A", "deleted", comparison];
    let reading = ["Reveal", "Compare values"];
    let writing = [
        "New secret",
        "Paste a .env",
        "Review changes",
        "Rename",
        "Change value",
        "Copy from",
        "Undelete",
    ];
    for (role, can_read, can_write) in
        [("auditor", false, false), ("reader", true, false), ("developer", true, true)]
    {
        node.coffer(&["access", "grant", "-y", "ann", role, "*"]).assert_success();
        let text = pages.map(|path| console.get(path).text()).concat();
        for (buttons, expected) in [(&reading[..], can_read), (&writing[..], can_write)] {
            for button in buttons {
                assert_eq!(text.contains(button), expected, "{role}, {button}: {text}");
            }
        }
        let revealed = console.post("reveal-folder", &[("folder", "prod/"), ("name", "A")]);
        assert_eq!(revealed.body.contains("hush"), can_read, "{role}");
        let review = Table::load(&console).post("review", &[("set:A", "new")]);
        assert_eq!(review.status, if can_write { 200 } else { 403 }, "{role}");
    }

    as_root(&node, "access grant -y ann developer prod/*");
    ann.coffer("secret update --rotate-every 14d prod/A").assert_success();
    assert_shows(&console.get("secret?name=prod/A"), 200, &["Next round in 14 days"]);
    for names in ["*", "prod/*"] {
        node.coffer(&["access", "revoke", "ann", "developer", names]).assert_success();
    }
    super::rollout::wait_for_texts(&console, "secret?name=prod/A", &["Next round stopped"]);
}

#[test]
fn persons_page_leads_to_a_checklist_that_closes_the_case() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let console = Console::start(&node);
    import(&node, "prod/", "KEY=hush\nLEVEL=info");
    let policy = as_root(&node, "access export") + "\ngroup team bob\ngrant team reader prod/*\n";
    node.coffer_with_input(&words("access apply --yes -"), policy.as_bytes()).assert_success();
    node.coffer(&words("access token create -q bob")).assert_success();
    assert!(unescape(&console.get("access").body).contains("href=\"person?name=bob\""));
    let roles = "reader over prod/* through the group team";
    assert_shows(&console.get("person?name=bob"), 200, &[roles, "never used", "Exposure"]);
    assert_eq!(console.get("person?name=bo").status, 404);
    let report = console.get("exposure?subject=identity:bob");
    assert_shows(&report, 200, &["exposed prod/KEY v1", "coffer exposure open"]);

    node.coffer(&words("exposure open --yes bob")).assert_success();
    let decide = |decision, item, note| {
        let fields = [("number", "1"), ("decision", decision), ("item", item), ("note", note)];
        console.post("decide", &fields)
    };
    let early = decide("confirm", "prod/KEY", "SEC-1");
    assert_shows(&early, 409, &["still has an exposed value"]);
    assert!(early.body.contains("value=\"SEC-1\"") && early.body.contains(" checked"), "{early:?}");
    assert_shows(&decide("accept", "prod/LEVEL", ""), 400, &["Enter the reason"]);
    import(&node, "prod/", "KEY=new");
    assert_shows(&console.get("case?number=1"), 200, &["Confirm as revoked"]);
    let both = [("item", "prod/KEY"), ("item", "prod/LEVEL")];
    let fields = [&both[..], &[("number", "1"), ("decision", "confirm")]].concat();
    let partial = console.post("decide", &fields);
    assert_shows(&partial, 409, &["recorded for prod/KEY, but not", "prod/LEVEL still has"]);
    let closed = follow(&console, &decide("accept", "prod/LEVEL", "not a secret"));
    assert_shows(&closed, 200, &["Open items: 0 of 2", "confirmed its revocation"]);
    node.coffer(&words("exposure case:1")).assert_success();
}
