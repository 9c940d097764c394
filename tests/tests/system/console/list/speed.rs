//! Times every kind of page on a cluster with many secrets and a long audit log.
//!
//! `.ci/long console` sets `COFFER_CONSOLE_SECRETS` and enforces the time limit. Without it, a
//! small run checks only that every page loads and that its size is bounded.

use std::collections::{BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use coffer_tests::console::Console;
use coffer_tests::node::Node;
use coffer_tests::wire::{Wire, field};

use super::{attributes, create_secrets};
use crate::access::people::{Person, serving_nodes, words};

const LOAD_TIME_MAX: Duration = Duration::from_millis(300);
const PAGE_BYTES_MAX: usize = 256 << 10;
const BATCH: usize = 500;
/// The pages that show whole folders of `BATCH` settings, and are therefore larger.
const FOLDER_PAGES: [&str; 2] = [
    "secrets?folder=prod/env-0/",
    "compare?folder=prod/env-0/&folder=prod/env-1/&folder=prod/env-2/",
];
const FOLDER_PAGE_BYTES_MAX: usize = 512 << 10;
const UNKNOWN_OBJECT: &str = "audit?object=absent";
/// In the long run, these folders have more secrets than can be compared.
const OVERSIZED_COMPARISON: &str = "compare?folder=prod/flat/&folder=prod/apps/";

/// The pages where the crawl starts. A search without matches is the slowest.
const FIRST_PAGES: [&str; 11] = [
    "overview",
    "secrets?folder=prod/flat/",
    "secrets?folder=prod/apps/",
    "secrets?q=password",
    "secrets?q=production+absent",
    "secrets?expires=past",
    "secret?name=shop-db",
    "secret?name=shop-0",
    "audit?object=shop-0",
    "audit?log=reads",
    UNKNOWN_OBJECT,
];

#[test]
#[ignore = "needs OpenSSH: run .ci/run"]
fn every_page_loads_with_many_secrets() {
    let [node] = serving_nodes();
    let _daemon = node.start_cluster();
    let count = std::env::var("COFFER_CONSOLE_SECRETS").ok().map(|text| text.parse().unwrap());
    let ann = Person::new("ann").invited(&node, "");
    populate(&node, count.unwrap_or(BATCH));
    ann.coffer("access request reader bank-* --for 1h --reason incident").assert_success();
    let mut failures = Vec::new();
    for (user, console) in
        [("root", Console::start(&node)), ("team", Console::run(ann.coffer_command("console")))]
    {
        for (path, status, elapsed) in crawl(&console, if count.is_some() { 5 } else { 1 }) {
            let line = format!("{:>5} ms  {status}  {user:<6}  {path}", elapsed.as_millis());
            println!("{line}");
            let expected = match path.as_str() {
                UNKNOWN_OBJECT => 404,
                OVERSIZED_COMPARISON if count.is_some() => 400,
                _ => 200,
            };
            let is_loaded = status == expected || status == 403 && user == "team";
            let is_slow = count.is_some() && elapsed > LOAD_TIME_MAX;
            failures.extend((!is_loaded || is_slow).then_some(line));
        }
    }
    assert!(failures.is_empty(), "failed, or slower than {LOAD_TIME_MAX:?}: {failures:#?}");
}

/// Creates one object of each kind, then `count` secrets and as many audit records. The team's
/// bindings cover all of them, which is its worst case.
fn populate(node: &Node, count: usize) {
    for line in [
        "access grant ann developer prod/* --yes",
        "access grant ann developer shop-* --yes",
        "secret create shop-db --generate --expires 90d",
        "secret rotate shop-db --generate",
        "secret create shop-old --generate",
        "secret rm shop-old",
        "volume create shop-files --secret shop-db",
    ] {
        node.coffer(&words(line)).assert_success();
    }
    node.coffer_with_input(&["config", "create", "shop-site", "-"], b"x").assert_success();
    node.create_service("shop-web", &["shop-db"], "exec sleep 3600");

    let name = |index: usize| match index % 3 {
        0 => format!("shop-{index}"),
        1 => format!("prod/flat/api-key-{index}"),
        _ => format!("prod/apps/app-{index}/db-password"),
    };
    for first in (0..count).step_by(BATCH) {
        create_secrets(node, (first..count).take(BATCH).map(name));
    }

    for folder in 0..3 {
        let settings = (10 * folder..).take(BATCH);
        create_secrets(node, settings.map(|index| format!("prod/env-{folder}/SETTING_{index}")));
    }

    let wire = Wire::of(node);
    for index in 0..count {
        wire.call("/coffer.v1.Secrets/Inspect", field(1, name(index).as_bytes())).unwrap();
    }
}

/// Follows one link for each combination of path and parameter names. Returns each page's address,
/// status and slowest load.
fn crawl(console: &Console, loads: usize) -> Vec<(String, u16, Duration)> {
    let mut queue = VecDeque::from(FIRST_PAGES.map(String::from));
    queue.extend(FOLDER_PAGES.map(String::from));
    let mut seen = BTreeSet::new();
    let mut results = Vec::new();

    while let Some(path) = queue.pop_front() {
        let load = |_| {
            let start = Instant::now();
            (console.get(&path), start.elapsed())
        };
        let (page, elapsed) = (0..loads).map(load).max_by_key(|(_, elapsed)| *elapsed).unwrap();

        let is_folder = FOLDER_PAGES.contains(&path.as_str());
        assert!(!is_folder || page.body.contains("SETTING_499"), "{path}: {}", page.text());
        let bytes_max = if is_folder { FOLDER_PAGE_BYTES_MAX } else { PAGE_BYTES_MAX };
        assert!(page.body.len() <= bytes_max, "{path} has {} bytes", page.body.len());
        assert!(!page.body.contains("Cluster unavailable"), "{path}: {}", page.text());

        for link in attributes(&page.body, " href=") {
            let link = link.split('#').next().unwrap();
            let shape: String = link.split('&').filter_map(|pair| pair.split('=').next()).collect();
            if !link.is_empty() && seen.insert(shape) {
                queue.push_back(link.to_owned());
            }
        }
        results.push((path, page.status, elapsed));
    }
    results
}
