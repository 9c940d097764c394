//! Checks Cargo.lock for banned crates and for unexplained duplicate versions.
//!
//! Only normal and build dependencies count, so tests may use any crate. For our own packages, the
//! manifests identify the dev-dependencies. For registry crates, the lock file omits them.
//! `cargo-deny` also checks the test packages, and the license and source of each crate.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use coffer_tests::binaries::source_tree;
use coffer_tests::packages;

use crate::manifests::{BUILT_WITH, dependencies, product_packages};
use crate::tree::{assert_none, read};

/// Crates that would add a second TLS or crypto library.
const BANNED_CRATES: &[&str] = &["aws-lc-rs", "aws-lc-sys", "native-tls", "openssl", "openssl-sys"];

/// Crates that are built in more than one version, with the reason. Stale entries fail the test.
const ALLOWED_DUPLICATES: &[(&str, &str)] = &[
    ("base64", "tonic and rcgen's PEM writer are one version apart"),
    ("block-buffer", "openraft's quorum-set uses an older version than our cipher"),
    ("cpufeatures", "openraft's quorum-set uses an older version than our cipher"),
    ("crypto-common", "openraft's quorum-set uses an older version than our cipher"),
    ("digest", "openraft's quorum-set uses an older version than age"),
    ("getrandom", "ring uses an older version"),
    ("lock_api", "comes with parking_lot"),
    ("nom", "x509-parser uses an older version than age"),
    ("parking_lot", "fuser and age use an older version"),
    ("parking_lot_core", "comes with parking_lot"),
    ("rand_core", "imbl uses an older version than age and openraft"),
    ("r-efi", "comes with getrandom; not built on Linux"),
    ("redox_syscall", "comes with parking_lot; not built on Linux"),
    ("sha2", "openraft's quorum-set uses an older version than age"),
    ("syn", "derive macros are migrating between versions; build time only"),
    ("thiserror", "used by age's localization settings parser; build time only"),
    ("thiserror-impl", "used by age's localization settings parser; build time only"),
    ("windows-link", "not built on Linux"),
    ("windows-sys", "not built on Linux"),
];

/// A package's name and version.
type Id = (String, String);

/// Every package in the lock file, with its dependencies.
struct Lockfile(BTreeMap<Id, Vec<String>>);

impl Lockfile {
    fn read() -> Self {
        let text = read("Cargo.lock");
        let packages = text.split("[[package]]").skip(1);
        Self(
            packages
                .map(|package| (parse_package_id(package), dependency_entries(package)))
                .collect(),
        )
    }

    /// Resolves a dependency entry, which is a name followed by a version if the name is ambiguous.
    fn resolve(&self, entry: &str) -> Id {
        let mut words = entry.split(' ');
        let name = words.next().unwrap();
        let version = words.next();
        let is_match = |id: &&Id| id.0 == name && version.is_none_or(|version| id.1 == version);
        self.0
            .keys()
            .find(is_match)
            .unwrap_or_else(|| panic!("{entry} is not in Cargo.lock"))
            .clone()
    }

    /// Returns every package that the product is built from.
    fn built_packages(&self) -> BTreeSet<Id> {
        let mut built = BTreeSet::new();
        let mut pending: Vec<Id> =
            product_packages().iter().map(|(name, _)| self.resolve(name)).collect();
        while let Some(id) = pending.pop() {
            let entries = self.0[&id].iter().filter(|entry| is_built_with(&id.0, entry));
            let next: Vec<Id> = entries.map(|entry| self.resolve(entry)).collect();
            if built.insert(id) {
                pending.extend(next);
            }
        }
        built
    }
}

fn field<'a>(package: &'a str, name: &str) -> &'a str {
    let prefix = format!("{name} = \"");
    let line = package.lines().find_map(|line| line.strip_prefix(&prefix));
    line.and_then(|rest| rest.strip_suffix('"')).expect("every package has this field")
}

fn parse_package_id(package: &str) -> Id {
    (field(package, "name").to_owned(), field(package, "version").to_owned())
}

fn dependency_entries(package: &str) -> Vec<String> {
    let list = package.split_once("dependencies = [").and_then(|(_, rest)| rest.split_once(']'));
    let entries =
        list.map_or("", |(list, _)| list).split(',').map(|entry| entry.trim().trim_matches('"'));
    entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
}

/// Returns whether `entry` is a normal or build dependency of `package`. This is always true for
/// third-party crates.
fn is_built_with(package: &str, entry: &str) -> bool {
    let Some((_, dir)) = product_packages().into_iter().find(|(name, _)| name == package) else {
        return true;
    };
    let manifest = read(&format!("{dir}/Cargo.toml"));
    let names = dependencies(&manifest, BUILT_WITH);
    let name = entry.split(' ').next().unwrap_or_default();
    names.iter().any(|dependency| dependency == name)
}

#[test]
fn no_banned_crate_is_built() {
    let built = Lockfile::read().built_packages();
    assert!(built.len() > 50, "only {} packages were found", built.len());
    let banned = built.iter().filter(|(name, _)| BANNED_CRATES.contains(&name.as_str()));
    assert_none(
        "unwanted crates",
        banned.map(|(name, version)| format!("{name} {version}")).collect(),
    );
}

#[test]
fn duplicate_crate_versions_have_a_reason() {
    let built = Lockfile::read().built_packages();
    let mut versions: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (name, version) in &built {
        versions.entry(name).or_default().push(version);
    }
    versions.retain(|_, versions| versions.len() > 1);
    let allowed: Vec<&str> = ALLOWED_DUPLICATES.iter().map(|(name, _)| *name).collect();
    let unexplained = versions.iter().filter(|(name, _)| !allowed.contains(*name));
    let mut findings: Vec<String> =
        unexplained.map(|(name, versions)| format!("{name}: {versions:?}")).collect();
    let stale = allowed.iter().filter(|name| !versions.contains_key(*name));
    findings.extend(
        stale.map(|name| format!("{name} is no longer duplicated; remove it from the list")),
    );
    assert_none("crates in more than one version", findings);
    assert!(
        ALLOWED_DUPLICATES.iter().all(|(_, reason)| reason.len() > 10),
        "every entry needs a reason"
    );
}

#[test]
#[ignore = "needs cargo-deny: run .ci/interop packaging"]
fn cargo_deny_accepts_licenses_bans_and_sources() {
    let tool = packages::conda("cargo-deny", "0.19.0");
    let args = ["--frozen", "check", "--deny", "warnings", "licenses", "bans", "sources"];
    let output = Command::new(tool.join("bin/cargo-deny"))
        .args(args)
        .current_dir(source_tree())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
