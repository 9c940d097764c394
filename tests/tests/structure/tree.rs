//! Helpers for reading the source tree.

use std::fs;
use std::path::{Path, PathBuf};

use coffer_tests::binaries::source_tree;

/// The top-level directories to read.
const SOURCE_DIRS: &[&str] = &[
    ".cargo",
    ".ci",
    ".config",
    ".github",
    "ctl",
    "docs",
    "fusefs",
    "packaging",
    "pki",
    "proto",
    "tests",
    "vault",
];

/// A source file, with its `/`-separated path from the repository root and its contents.
pub(crate) struct File {
    pub(crate) path: String,
    pub(crate) text: String,
}

impl File {
    /// Returns whether the file matches one of `paths`. Each is a file path, or a directory ending
    /// in `/`.
    pub(crate) fn is_at(&self, paths: &[&str]) -> bool {
        paths.iter().any(|path| {
            if path.ends_with('/') { self.path.starts_with(path) } else { self.path == *path }
        })
    }

    /// Returns whether the file contains only tests.
    pub(crate) fn is_test(&self) -> bool {
        self.path.ends_with("/tests.rs") || self.path.split('/').any(|part| part == "tests")
    }

    /// Returns the numbered lines before `mod tests`, which always comes last in a file.
    pub(crate) fn product_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = (1..).zip(self.text.lines());
        lines.take_while(|(_, line)| !line.starts_with("mod tests"))
    }

    /// Returns all numbered lines except comments.
    pub(crate) fn code_lines(&self) -> impl Iterator<Item = (usize, &str)> {
        (1..).zip(self.text.lines()).filter(|(_, line)| !line.trim_start().starts_with("//"))
    }
}

/// Reads a file that must exist.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(source_tree().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns all Rust files.
pub(crate) fn rust_files() -> Vec<File> {
    files().into_iter().filter(|file| file.path.ends_with(".rs")).collect()
}

/// Returns all text files, except generated ones and those of editors and other tools.
pub(crate) fn files() -> Vec<File> {
    let root = source_tree();
    let mut files = Vec::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(root.join(&dir)).unwrap().flatten() {
            let path = dir.join(entry.file_name());
            if root.join(&path).is_dir() {
                pending.extend(is_source(&path).then_some(path));
            } else if let Ok(text) = fs::read_to_string(root.join(&path)) {
                files.push(File { path: path.to_str().unwrap().to_owned(), text });
            }
        }
    }
    files.sort_by(|a, b| a.path.cmp(&b.path));
    files
}

fn is_source(dir: &Path) -> bool {
    // The rules do not apply to generated files.
    let is_built = dir.iter().any(|name| name == "target" || name == "generated");
    let top_dir = dir.iter().next().and_then(|name| name.to_str()).unwrap_or_default();
    !is_built && SOURCE_DIRS.contains(&top_dir)
}

/// Reports all findings of a rule at once.
#[track_caller]
pub(crate) fn assert_none(rule: &str, findings: Vec<String>) {
    assert!(findings.is_empty(), "{rule}:\n  {}", findings.join("\n  "));
}
