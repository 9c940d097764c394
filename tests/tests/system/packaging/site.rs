//! Tests `make site`, which builds the documentation site.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use coffer_tests::binaries::source_tree;
use coffer_tests::node::clean_command;
use coffer_tests::{Run, Scratch, needs, packages};

use crate::console::browser;

/// Builds the site of a source tree in `site`, in the scratch directory.
fn make_site(tree: &Path, scratch: &Scratch) -> Run {
    needs::programs(&["make", "python3"]);

    // Share the generator with other runs, so that it is downloaded only once.
    let downloads = scratch.path("downloads");
    if !downloads.exists() {
        fs::create_dir_all(packages::downloads()).unwrap();
        symlink(packages::downloads(), downloads).unwrap();
    }

    let mut make = packages::command_with_network(Path::new("make"));
    make.arg("site").current_dir(tree).env("CARGO_TARGET_DIR", scratch.dir());
    Run::execute(&mut make, b"")
}

#[test]
#[ignore = "needs Zensical and Chromium: run .ci/interop site"]
fn site_builds_and_can_be_searched_offline() {
    let scratch = Scratch::new();
    let build = make_site(source_tree(), &scratch);
    assert_eq!(build.code, Some(0), "{}{}", build.stdout, build.stderr);

    let mut node = clean_command(Path::new("node"));
    node.arg(source_tree().join("tests/tests/system/packaging/site/search.mjs"));
    node.arg(scratch.path("site"));
    browser::run(node.envs(browser::chromium_environment()).env("HOME", scratch.dir()));
}

#[test]
#[ignore = "needs Zensical: run .ci/interop site"]
fn broken_links_and_unlisted_pages_fail_the_build() {
    let scratch = Scratch::new();
    let tree = scratch.path("tree");
    fs::create_dir_all(tree.join("docs")).unwrap();
    let mut copy = clean_command(Path::new("cp"));
    copy.args(["-r", "--parents", "Makefile", "packaging/site", "ctl/console/assets/icon.svg"]);
    Run::execute(copy.arg(&tree).current_dir(source_tree()), b"").assert_ok();

    fs::write(tree.join("docs/README.md"), "# Home\n\n## Guides\n\n- [Page](page.md)\n").unwrap();
    fs::write(tree.join("OUTSIDE.md"), "# Outside\n").unwrap();
    let build_with = |text: &str| {
        fs::write(tree.join("docs/page.md"), format!("# Page\n\n{text}\n")).unwrap();
        make_site(&tree, &scratch)
    };

    let build = build_with("[a](README.md#guides) [b](../Makefile) [c](../ctl) `[d](code.md)`");
    assert_eq!(build.code, Some(0), "{build:?}");
    assert!(scratch.path("site/project/Makefile.txt").exists());

    for (text, expected) in [
        ("[a](missing.md)", "missing.md, which is not in the repository"),
        ("[a](../ctl/missing.rs)", "missing.rs, which is not in the repository"),
        ("[a](README.md#missing)", "#missing, but that page has no such anchor"),
        ("[a](#missing)", "#missing, but that page has no such anchor"),
        ("<img src=\"missing.png\">", "missing.png, which is not in the site"),
        ("![a](https://example.com/a.png)", "from another host"),
        ("[a](../OUTSIDE.md)", "OUTSIDE.md is not in the navigation"),
    ] {
        let build = build_with(text);
        assert!(build.code != Some(0) && build.stderr.contains(expected), "{text}: {build:?}");
        assert!(!scratch.path("site").exists(), "{text} left a site that could be published");
    }

    fs::write(tree.join("docs/unlisted.md"), "# Unlisted\n").unwrap();
    let build = build_with("");
    assert_ne!(build.code, Some(0), "{build:?}");
    assert!(build.stderr.contains("docs/unlisted.md is not in the navigation"), "{build:?}");
}
