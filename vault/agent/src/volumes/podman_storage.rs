//! Tells whether a Podman process uses the default storage. Podman's API lists no other containers.
//!
//! The API cannot be asked where its storage is: during a mount, that would wait for a lock that the
//! caller holds.

use std::fs;
use std::path::{Path, PathBuf};

/// Rootful Podman reads the first of these that exists.
const CONFIG_FILES: [&str; 2] =
    ["/etc/containers/storage.conf", "/usr/share/containers/storage.conf"];
const DEFAULT_ROOT: &str = "/var/lib/containers/storage";

/// The settings that determine where Podman lists its containers.
#[derive(Debug, PartialEq, Eq)]
struct Storage {
    root: PathBuf,
    is_transient: bool,
}

/// Returns whether a Podman process has chosen another storage, with a flag or a variable.
pub(super) fn is_other(pid: i32) -> bool {
    let process = PathBuf::from(format!("/proc/{pid}"));
    let default_config = CONFIG_FILES.iter().find_map(|path| fs::read_to_string(path).ok());
    let default_config = default_config.unwrap_or_default();

    Storage::of_process(&process, &default_config) != Storage::from_config(&default_config)
}

impl Storage {
    fn from_config(config: &str) -> Self {
        let root = setting(config, "graphroot").unwrap_or(DEFAULT_ROOT);
        Self {
            root: fs::canonicalize(root).unwrap_or_else(|_| root.into()),
            is_transient: setting(config, "transient_store") == Some("true"),
        }
    }

    /// Returns the storage that a process has chosen. `process` is its directory in `/proc`.
    /// `default_config` is the configuration text to use unless its environment names another file.
    fn of_process(process: &Path, default_config: &str) -> Self {
        let working_dir = process.join("cwd");

        let config = read_list(&process.join("environ")).iter().find_map(|variable| {
            let path = variable.strip_prefix("CONTAINERS_STORAGE_CONF=")?;
            fs::read_to_string(working_dir.join(path)).ok()
        });
        let mut storage = Self::from_config(config.as_deref().unwrap_or(default_config));

        // Flags override the configuration file.
        let mut args = read_list(&process.join("cmdline")).into_iter();
        while let Some(arg) = args.next() {
            let root_flag = match arg.split_once('=') {
                Some(("--root", root)) => Some(root.to_owned()),
                None if arg == "--root" => args.next(),
                Some(_) | None => None,
            };

            // The container's own command may have such a flag too, so accept only a directory that
            // contains Podman's files.
            let root = root_flag.and_then(|root| fs::canonicalize(working_dir.join(root)).ok());
            if let Some(root) = root.filter(|root| root.join("libpod").is_dir()) {
                storage.root = root;
            }
            storage.is_transient |= arg == "--transient-store" || arg == "--transient-store=true";
        }
        storage
    }
}

/// Returns the value of a line such as `name = "value"`.
fn setting<'a>(config: &'a str, name: &str) -> Option<&'a str> {
    let mut settings = config.lines().filter_map(|line| line.split_once('='));
    let (_, value) = settings.find(|(key, _)| key.trim() == name)?;
    let value = value.split('#').next()?.trim().trim_matches(['"', '\'']);
    Some(value).filter(|value| !value.is_empty())
}

/// Reads a file whose entries end with a NUL byte.
fn read_list(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split('\0').map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_and_variables_select_another_storage() {
        let process = coffer_testkit::temp_dir();
        let cwd = process.path().join("cwd");
        for dir in ["default/libpod", "other/libpod", "site"] {
            fs::create_dir_all(cwd.join(dir)).unwrap();
        }
        let config_for = |dir| format!("graphroot = \"{}\" # moved\n", cwd.join(dir).display());
        fs::write(cwd.join("other.conf"), config_for("other")).unwrap();
        let config = config_for("default");

        for (args, variable, is_other) in [
            ("podman run app", "HOME=/root", false),
            ("podman --root default --transient-store=false container cleanup 1", "", false),
            ("podman run filebrowser --root site", "", false),
            ("podman --root other run app", "", true),
            ("podman run --root=other app", "", true),
            ("podman --transient-store run app", "", true),
            ("podman run app", "CONTAINERS_STORAGE_CONF=other.conf", true),
        ] {
            fs::write(process.path().join("cmdline"), args.replace(' ', "\0")).unwrap();
            fs::write(process.path().join("environ"), variable).unwrap();

            let storage = Storage::of_process(process.path(), &config);
            assert_eq!(storage != Storage::from_config(&config), is_other, "{variable} {args}");
        }
    }
}
