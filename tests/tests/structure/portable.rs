//! Checks the client's dependencies on other targets. `.ci/long macos` type-checks its code.

use std::collections::BTreeSet;

use crate::manifests::{BUILT_WITH, dependencies, product_packages};
use crate::tree::{assert_none, read};

/// Crates that Coffer uses only on Linux.
const LINUX_ONLY: &[&str] = &[
    "coffer-fusefs",
    "coffer-os",
    "coffer-runner",
    "fuser",
    "nix",
    "tikv-jemalloc-sys",
    "tikv-jemallocator",
];

/// The manifest section that applies to neither macOS nor musl.
const GLIBC_SECTION: &str = r#"[target.'cfg(target_env = "gnu")'.dependencies]"#;

#[test]
fn portable_client_needs_no_linux_only_crates() {
    let product = product_packages();
    let mut required = BTreeSet::new();
    let mut pending = vec!["coffer-ctl".to_owned()];
    while let Some(name) = pending.pop() {
        let package = product.iter().find(|(package, _)| *package == name);
        if required.insert(name)
            && let Some((_, dir)) = package
        {
            let manifest = read(&format!("{dir}/Cargo.toml"));
            pending.extend(dependencies(&manifest.replace(GLIBC_SECTION, "[ignored]"), BUILT_WITH));
        }
    }
    assert!(required.contains("libc"), "indirect dependencies were not found");
    required.retain(|name| LINUX_ONLY.contains(&name.as_str()));
    assert_none("Linux-only crates in the client", required.into_iter().collect());
}
