//! Generates the command reference from `--help`, and checks that the committed page is current.

use std::fs;
use std::process::Command;

use coffer_tests::{Run, binaries};

const PAGE: &str = "docs/reference/commands.md";
const INTRODUCTION: &str = "\
# Command reference

<!-- Generated. To update it: COFFER_WRITE_REFERENCE=1 cargo test --workspace command_reference -->

This page shows the `--help` output of every command. The options `--host`, `--context` and `--help`
work with every `coffer` command, and are listed only once.
";

/// Appends the section of a command, and then those of its subcommands.
fn add_sections(words: &[&str], sections: &mut Vec<String>) {
    let mut command = Command::new(binaries::folder().join(words[0]));
    let help = Run::of(command.env_clear().args(&words[1..]).arg("--help"), b"").assert_ok();
    let text = if words.len() == 1 { help.clone() } else { without_global_options(&help) };
    let text = text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n");
    let heading = if words.len() > 2 { "###" } else { "##" };
    sections.push(format!("{heading} {}\n\n```text\n{}\n```\n", words.join(" "), text.trim_end()));
    for name in subcommands(&help) {
        add_sections(&[words, &[name]].concat(), sections);
    }
}

fn subcommands(help: &str) -> impl Iterator<Item = &str> {
    let blocks = help.split("\n\n").filter_map(|block| block.split_once(":\n"));
    let lists = blocks.filter(|(title, _)| title.to_lowercase().ends_with("commands"));
    let entries = lists.flat_map(|(_, list)| list.lines());
    let names = entries.filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    names.filter(|name| !matches!(*name, "" | "help"))
}

fn without_global_options(help: &str) -> String {
    let (mut lines, mut is_global) = (Vec::new(), false);
    for line in help.lines() {
        let is_continuation = line.starts_with("        ") || line.is_empty();
        if !is_continuation {
            let starts = ["-H, --host ", "--context ", "-h, --help"];
            is_global = starts.iter().any(|start| line.trim_start().starts_with(start));
        }
        if !is_global || line.is_empty() && lines.last() != Some(&"") {
            lines.push(line);
        }
    }
    (lines.join("\n") + "\n\n").replace("Options:\n\n", "")
}

#[test]
fn command_reference_matches_the_help() {
    let mut sections = vec![INTRODUCTION.to_owned()];
    add_sections(&["coffer"], &mut sections);
    add_sections(&["cofferd"], &mut sections);
    let (page, path) = (sections.join("\n"), binaries::source_tree().join(PAGE));
    for expected in ["### coffer swarm ca log\n", "cofferd supervisor"] {
        assert!(page.contains(expected), "the help does not mention {expected}");
    }
    if std::env::var_os("COFFER_WRITE_REFERENCE").is_some() {
        fs::write(&path, &page).unwrap();
    }
    let is_current = fs::read_to_string(path).unwrap() == page;
    assert!(is_current, "{PAGE} is out of date: run this test with COFFER_WRITE_REFERENCE=1");
}
