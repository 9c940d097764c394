//! Makes the OOM killer pick tasks before the daemon that holds their secrets.

use std::{fs, io};

const SCORE: &str = "/proc/self/oom_score_adj";
/// The daemon's score. It is not -1000, because a daemon that uses up all memory must still be
/// killable.
const PROTECTED_SCORE: &str = "-900";

/// Makes this process the last to be killed, unless it already has a negative score. Requires root.
pub fn protect() -> io::Result<()> {
    if is_protected()? { Ok(()) } else { fs::write(SCORE, PROTECTED_SCORE) }
}

/// Removes the OOM protection that this process inherited. If it does so as root, it cannot restore
/// the protection after dropping its privileges.
pub fn unprotect() -> io::Result<()> {
    if is_protected()? { fs::write(SCORE, "0") } else { Ok(()) }
}

/// Removes the OOM protection that a child inherited from this process.
pub fn unprotect_child(pid: u32) -> io::Result<()> {
    if is_protected()? { fs::write(format!("/proc/{pid}/oom_score_adj"), "0") } else { Ok(()) }
}

fn is_protected() -> io::Result<bool> {
    Ok(fs::read_to_string(SCORE)?.starts_with('-'))
}
