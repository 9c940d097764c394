//! State directories written by released versions, stored in `tests/golden/format-N`.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

/// The manifest that lists each file and its full length, one per line. Files are stored without
/// their trailing zeros.
pub const LENGTHS: &str = "lengths";

/// Returns the golden directory for a format.
pub fn golden_dir(format: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("golden").join(format)
}

/// Creates a copy that a manager can start from.
pub fn copy(format: &str, to: &Path) {
    let from = golden_dir(format);
    for line in fs::read_to_string(from.join(LENGTHS)).unwrap().lines() {
        let (path, length) = line.split_once(' ').unwrap();
        let mut bytes = fs::read(from.join(path)).unwrap();
        bytes.resize(length.parse().unwrap(), 0);
        let file = to.join(path);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, bytes).unwrap();
        // Restore the private permissions, which version control does not preserve.
        for (path, mode) in [(file.parent().unwrap(), 0o700), (&file, 0o600), (to, 0o700)] {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
        }
    }
}
