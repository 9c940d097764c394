//! Makes the OOM killer pick tasks before the daemon that holds their secrets.

use std::{fs, io};

const SCORE: &str = "/proc/self/oom_score_adj";
/// The daemon's score. It is not -1000, because a daemon that uses up all memory must still be
/// killable.
const LAST: &str = "-900";

/// Makes this process the last to be killed, unless it already has a negative score. Requires root.
pub fn protect() -> io::Result<()> {
    if is_protected()? { Ok(()) } else { fs::write(SCORE, LAST) }
}

/// Removes inherited OOM protection. If root does this, an unprivileged process cannot restore it
/// later.
pub fn unprotect() -> io::Result<()> {
    if is_protected()? { fs::write(SCORE, "0") } else { Ok(()) }
}

fn is_protected() -> io::Result<bool> {
    Ok(fs::read_to_string(SCORE)?.starts_with('-'))
}
