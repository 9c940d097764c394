//! Opens URLs in the user's web browser.

use std::env;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

pub(crate) fn has_desktop() -> bool {
    let is_set = |name| env::var_os(name).is_some_and(|value| !value.is_empty());
    is_set("DISPLAY") || is_set("WAYLAND_DISPLAY")
}

/// Tries to open a URL. If there is no graphical desktop, `xdg-open` is skipped, because it would
/// start a text browser in this terminal.
pub(crate) fn open(url: &str) {
    let browser = env::var_os("BROWSER").or_else(|| has_desktop().then(|| "xdg-open".into()));
    let Some(browser) = browser else { return };
    let mut command = Command::new(browser);
    command.arg(url).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // In its own process group, the browser is not closed by Ctrl-C.
    command.process_group(0).spawn().ok();
}
