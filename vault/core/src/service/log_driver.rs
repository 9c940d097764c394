//! Container log drivers, and the options that non-root callers may set. They are restricted
//! because the engine runs as root and does whatever the options say.

use std::collections::BTreeMap;

/// The limit for `max-file`, since the engine renames every file on each rotation.
const FILES_MAX: u32 = 100;
/// The template fields allowed in a tag. Each one uniquely identifies the container.
const TAG_FIELDS: [&str; 3] = ["{{.Name}}", "{{.ID}}", "{{.FullID}}"];

/// An engine log driver and its options.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogDriver {
    /// The driver's name, or empty for the engine's default.
    pub name: String,
    pub options: BTreeMap<String, String>,
}

impl LogDriver {
    /// Describes the setting that only root may use, if there is one.
    pub(super) fn root_only_option(&self) -> Option<&'static str> {
        // The other drivers connect to whatever address their options specify.
        if !["", "json-file", "local", "journald", "none"].contains(&self.name.as_str()) {
            return Some("use a log driver other than json-file, local, journald or none");
        }
        let is_plain = self.options.iter().all(|(option, value)| self.is_plain(option, value));
        (!is_plain).then_some("use log options other than max-size, max-file up to 100, compress and a tag such as {{.Name}}")
    }

    fn is_plain(&self, option: &str, value: &str) -> bool {
        // In the journal, a tag or labels could make a line appear to come from another container
        // or from the audit log.
        let has_own_file = ["json-file", "local"].contains(&self.name.as_str());
        match option {
            "max-size" | "compress" => true,
            "max-file" => value.parse().is_ok_and(|files: u32| files <= FILES_MAX),
            "labels" | "env" => has_own_file,
            // The engine evaluates the tag as a template, and a malicious template could exhaust
            // its memory.
            "tag" => {
                let rest = TAG_FIELDS
                    .iter()
                    .fold(value.to_owned(), |rest, field| rest.replace(field, "-"));
                (has_own_file || rest != value)
                    && !rest.replace("{{.ImageName}}", "-").contains('{')
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dangerous_log_options_require_root() {
        for (name, option, value, needs_root) in [
            ("", "max-size", "10m", false),
            ("json-file", "max-file", "3", false),
            ("json-file", "tag", "web", false),
            ("json-file", "labels", "team", false),
            ("journald", "tag", "{{.ImageName}}/{{.Name}}", false),
            ("json-file", "max-file", "2000000000", true),
            ("json-file", "tag", "{{pad \"x\" 70000000000000 0}}", true),
            ("json-file", "max-buffer-size", "1t", true),
            ("journald", "tag", "coffer-audit", true),
            ("journald", "tag", "{{.ImageName}}", true),
            ("journald", "labels", "CONTAINER_ID_FULL", true),
            ("", "syslog-address", "unix:///run/docker.sock", true),
            ("syslog", "tag", "{{.Name}}", true),
        ] {
            let options = [(option.to_owned(), value.to_owned())].into();
            let log = LogDriver { name: name.to_owned(), options };
            assert_eq!(log.root_only_option().is_some(), needs_root, "{log:?}");
        }
    }
}
