//! When memory runs out, the kernel is to kill tasks before the daemon that holds their secrets.

use std::{fs, io};

const SCORE: &str = "/proc/self/oom_score_adj";
/// Not -1000: a daemon that itself takes all memory must be killed, too.
const LAST: &str = "-900";

/// Makes this process the last to be killed, unless whoever started it chose a lower score. Needs root.
pub fn protect() -> io::Result<()> {
    if is_protected()? { Ok(()) } else { fs::write(SCORE, LAST) }
}

/// Takes an inherited protection away. Done by root, a later user cannot get it back.
pub fn unprotect() -> io::Result<()> {
    if is_protected()? { fs::write(SCORE, "0") } else { Ok(()) }
}

fn is_protected() -> io::Result<bool> {
    Ok(fs::read_to_string(SCORE)?.starts_with('-'))
}
