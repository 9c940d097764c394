//! Advice for a dedicated manager, which can write only where its unit or container allows.

use std::io::{self, ErrorKind};
use std::path::Path;

/// The directories that the unit hides.
const HIDDEN: [&str; 4] = ["/home", "/root", "/tmp", "/var/tmp"];

/// Adds to an error from writing in `dir` how to allow that, if the sandbox may be its cause.
pub fn explain(dir: &Path, error: io::Error) -> io::Error {
    let user = rustix::process::geteuid();
    let kinds = [ErrorKind::ReadOnlyFilesystem, ErrorKind::PermissionDenied, ErrorKind::NotFound];
    if user.is_root() || !kinds.contains(&error.kind()) {
        return error;
    }

    let is_unit = std::env::var_os("INVOCATION_ID").is_some();
    let hidden = HIDDEN.into_iter().find(|hidden| dir.starts_with(hidden));

    let dir = dir.display();
    let advice = if is_unit && let Some(hidden) = hidden {
        format!("A dedicated manager cannot see {hidden}, so choose another directory")
    } else if is_unit {
        format!(
            "Run 'install -d -m 700 -o coffer-manager {dir}', add ReadWritePaths={dir} under [Service] with 'systemctl edit coffer-manager', and restart it"
        )
    } else {
        format!("Make {dir} a directory or a volume that user {} can write to", user.as_raw())
    };
    io::Error::new(error.kind(), format!("{error}. {advice}"))
}
