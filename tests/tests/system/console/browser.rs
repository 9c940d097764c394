//! Drives the console in Chromium. The steps are in the scripts in `browser/`.

use std::path::{Path, PathBuf};
use std::process::Command;

use coffer_tests::console::Console;
use coffer_tests::node::clean_command;
use coffer_tests::{Run, Scratch, binaries, cluster, needs, packages};

use crate::access::people::{Person, serving_nodes};

#[test]
#[ignore = "needs Chromium: run .ci/run"]
fn sample_cluster_works_in_a_browser() {
    needs::root();
    needs::fuse();
    let home = Scratch::new();
    let mut script = script("samples.mjs", &home);
    run(&mut script);
}

#[test]
#[ignore = "needs Chromium: run .ci/interop console"]
fn outages_appear_live_in_a_browser() {
    let home = Scratch::new();
    let mut script = script("outages.mjs", &home);
    let nodes = serving_nodes::<3>();
    let daemons = cluster::form(&nodes);
    let ann = Person::new("ann").invited(&nodes[0], "--yes --role admin --names *");
    let console = Console::start_without_opening(ann.coffer_command("console"));
    script.arg(&console.link).args([console.pid(), daemons[2].pid()].map(|pid| pid.to_string()));
    run(script.env("COFFER_HOST", format!("unix://{}", nodes[0].socket().display())));
}

/// Fetches Chromium and its driver, and returns the variables with which a script finds them.
pub(crate) fn chromium_environment() -> Vec<(&'static str, PathBuf)> {
    let modules = packages::npm("playwright", &["playwright-core@1.66.1", "axe-core@4.14.2"]);
    let chromium =
        packages::debian_program("chromium", &["chromium", "fonts-inter", "fonts-dejavu-core"]);
    vec![("NODE_PATH", modules.join("node_modules")), ("CHROMIUM_ROOT", chromium)]
}

/// Builds the command for a script.
pub(crate) fn script(name: &str, home: &Scratch) -> Command {
    let mut node = clean_command(Path::new("node"));
    node.arg(binaries::source_tree().join("tests/tests/system/console/browser").join(name));
    node.envs(chromium_environment()).env("PROGRAM", binaries::coffer());
    node.envs(["HOME", "XDG_RUNTIME_DIR"].map(|name| (name, home.dir())));
    node
}

#[track_caller]
pub(crate) fn run(script: &mut Command) {
    let run = Run::execute(script, b"");
    println!("{}", run.stdout);
    assert_eq!(run.code, Some(0), "{}", run.stderr);
}
