//! Helpers for the unit tests of the daemon's crates.

use std::fs;
use std::path::{Path, PathBuf};

use coffer_pki::Credentials;
use coffer_pki::key::{KeyDocument, SigningKey};
use coffer_pki::leaf::{LeafPlan, Role, issue_leaf};
use coffer_pki::root::{RootPlan, issue_root};
use data_encoding::HEXLOWER;
pub use tempfile::TempDir as TestDir;

/// Creates a temporary directory that is removed on drop.
pub fn temp_dir() -> TestDir {
    TestDir::with_prefix("coffer-unit-").unwrap()
}

fn vector_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../vault/vectors/{name}.hex"))
}

/// Compares `bytes` with `vault/vectors/NAME.hex`. With `COFFER_WRITE_VECTORS=1`, writes that file
/// instead. Use that only for a new format version, never to make a failing test pass.
pub fn assert_golden(name: &str, bytes: &[u8]) {
    let path = vector_path(name);
    let text: String = bytes.chunks(32).map(|line| HEXLOWER.encode(line) + "\n").collect();
    if std::env::var_os("COFFER_WRITE_VECTORS").is_some() {
        fs::write(&path, &text).unwrap();
    }
    let golden =
        fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(text, golden, "{name}: changing a stored format requires a new format version");
}

/// Returns the credentials of a manager in a made-up cluster.
pub fn credentials(node: &str) -> Credentials {
    credentials_as(node, Role::Manager)
}

/// Returns the credentials of a node with the given role.
pub fn credentials_as(node: &str, role: Role) -> Credentials {
    let random = coffer_os::entropy::source();
    let now_secs = coffer_os::clock::now().secs();
    let root = KeyDocument::generate(&random).unwrap();
    let node_key = KeyDocument::generate(&random).unwrap();
    let root_key = SigningKey::parse(root.expose(), &random).unwrap();
    let serial = coffer_os::entropy::random();
    let plan = RootPlan { cluster: "c", generation: 1, now_secs, serial };
    let roots = issue_root(&plan, &root_key).unwrap();
    let lifetime_secs = 7_200;
    let plan = LeafPlan { cluster: "c", node, role, now_secs, lifetime_secs, serial };
    let public_key = SigningKey::parse(node_key.expose(), &random).unwrap().public_key();
    let chain = issue_leaf(&plan, &public_key, &roots, &root_key).unwrap();
    Credentials { chain, key: node_key.expose().to_vec().into(), roots }
}
