//! Delays a program's flushes, as a network disk would. It uses `strace`, because Go programs make
//! their system calls without the C library. Only flushes stop the program.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Writes a script to `dir` that runs a program with slow flushes, under the script's own PID.
/// Returns its path.
pub fn wrap(program: &Path, flush_ms: u64, dir: &Path) -> io::Result<PathBuf> {
    let program = program.canonicalize()?;
    let script = dir.join(program.file_name().unwrap_or_default());
    let text = format!(
        "#!/bin/sh\nexec strace -D -f -qq -o /dev/null --seccomp-bpf -e trace=fsync,fdatasync \
         -e inject=fsync,fdatasync:delay_exit={flush_ms}ms '{}' \"$@\"\n",
        program.display()
    );
    fs::write(&script, text)?;
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// Like `wrap`, and links `coffer` beside the script, where `Daemon` expects it.
pub fn wrap_cofferd(cofferd: &Path, flush_ms: u64, dir: &Path) -> io::Result<PathBuf> {
    symlink(cofferd.with_file_name("coffer").canonicalize()?, dir.join("coffer"))?;
    wrap(cofferd, flush_ms, dir)
}
