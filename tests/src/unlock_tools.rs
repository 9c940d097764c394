//! Debian's programs for TPMs, Tang and Shamir shares. They call each other and load libraries by
//! name, so they are mounted where they would be installed.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::needs;
use crate::node::clean_command;
use crate::packages::debian_image;

const PACKAGES: [&str; 9] =
    ["clevis", "clevis-tpm2", "socat", "ssss", "strace", "swtpm", "systemd", "tang", "tpm2-tools"];

/// A script that adds the image `$0` to `/usr`, below the host's own files, and executes `$@`.
pub(crate) const OVERLAY: &str = r#"
for part in bin lib libexec; do
	layers=/usr/$part:$0/usr/$part
	[ ! -d "$0/$part" ] || [ -L "$0/$part" ] || layers=$layers:$0/$part
	mount -t overlay -o "ro,lowerdir=$layers" none /usr/$part
done
exec "$@"
"#;

/// The unpacked packages.
pub struct UnlockTools {
    pub image: PathBuf,
}

impl UnlockTools {
    pub fn for_test() -> Self {
        needs::root();
        Self { image: debian_image("unlock-tools", &PACKAGES) }
    }

    /// Returns a command that runs its arguments in a mount namespace with the packages installed.
    pub fn command(&self) -> Command {
        let mut command = clean_command(Path::new("unshare"));
        command.args(["--mount", "sh", "-ec", OVERLAY]).arg(&self.image).env("no_proxy", "*");
        command
    }
}
