//! The generated Compose file that gives services the runtime, the volume and the restart label.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use coffer_core::environment::RUNTIME;
use coffer_core::restarts::docker::DRIVER;
use serde_json::{Value, json};

use super::config;
use crate::commands::import::env;
use crate::exit::Failure;

pub(super) const OVERRIDE: &str = "compose.coffer.yml";

const HEADER: &str =
    "# Written by 'coffer import compose'. Run that again after you add or remove a service.\n";
const KEEP: &str = "# --keep ";
const NO_RESTART: &str = "# --no-restart ";
const LABEL: &str = "coffer.on-rotation";
/// The name of the volume within the project.
const VOLUME: &str = "coffer-values";

/// The choices that a repeated import keeps, until their lines are deleted from the override.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choices {
    pub keep: BTreeSet<String>,
    pub no_restart: BTreeSet<String>,
    /// The override that they were read from.
    pub text: Option<String>,
}

impl Choices {
    pub(super) fn load(path: &Path) -> Result<Self, Failure> {
        let Ok(metadata) = path.symlink_metadata() else { return Ok(Self::default()) };
        let text =
            if metadata.is_file() { env::read_text(path)?.to_string() } else { String::new() };
        if !text.starts_with(HEADER) {
            return Err(Failure::new(format_args!(
                "Coffer did not write {}, and needs that name: rename the file",
                path.display()
            )));
        }

        let [keep, no_restart] = [KEEP, NO_RESTART].map(|prefix| {
            text.lines().filter_map(|line| Some(line.strip_prefix(prefix)?.to_owned())).collect()
        });
        Ok(Self { keep, no_restart, text: Some(text) })
    }

    /// Returns whether a service is restarted when a value that it uses changes.
    pub(super) fn restarts(&self, config: &Value, service: &str) -> bool {
        match config["services"][service]["labels"][LABEL].as_str() {
            Some(action) => action == "restart",
            None => !self.no_restart.contains(service),
        }
    }

    /// Returns the override for a configuration that has placeholders.
    pub(super) fn render(&self, config: &Value, volume: &str) -> String {
        let mut text = HEADER.to_owned();
        for (prefix, names) in [(KEEP, &self.keep), (NO_RESTART, &self.no_restart)] {
            text.extend(names.iter().flat_map(|name| [prefix, name, "\n"]));
        }

        let uses = config::uses(config);
        text.push_str(if uses.is_empty() { "services: {}\n" } else { "services:\n" });
        for service in uses.into_keys() {
            writeln!(text, "  {}:\n    runtime: {RUNTIME}", json!(service)).ok();
            writeln!(text, "    volumes: [\"{VOLUME}:/.coffer:nocopy\"]").ok();
            if self.restarts(config, service) {
                writeln!(text, "    labels: {{{LABEL}: restart}}").ok();
            }
        }

        writeln!(text, "volumes:\n  {VOLUME}: {{driver: {DRIVER}, name: \"{volume}\"}}").ok();
        text
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use coffer_core::placeholder;

    use super::*;

    #[test]
    fn only_services_with_placeholders_are_changed() {
        let command = [placeholder::for_reference("0123456789abcdef:PW")];
        let config = json!({ "services": {
            "web": { "command": command },
            "db": { "command": command },
            "proxy": { "command": command, "labels": { LABEL: "HUP" } },
            "plain": { "command": ["true"] },
        } });
        let choices =
            Choices { keep: ["TZ".into()].into(), no_restart: ["db".into()].into(), text: None };
        let text = choices.render(&config, "shop");
        assert_eq!((text.matches("runtime:").count(), text.matches(LABEL).count()), (3, 1));

        let dir = coffer_testkit::temp_dir();
        let path = dir.path().join(OVERRIDE);
        fs::write(&path, &text).unwrap();
        assert_eq!(Choices::load(&path).unwrap(), Choices { text: Some(text), ..choices });

        fs::write(&path, "services: {}").unwrap();
        Choices::load(&path).unwrap_err();
    }
}
