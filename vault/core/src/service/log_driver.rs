//! Where an engine puts what a container writes, and how much of that others than root may choose: the engine is root, and
//! does whatever the options say.

use std::collections::BTreeMap;

/// The engine renames each file at every rotation.
const FILES_MAX: u32 = 100;
/// What a tag may have filled in. Each is the container's own.
const TAG_FIELDS: [&str; 3] = ["{{.Name}}", "{{.ID}}", "{{.FullID}}"];

/// One of the engine's drivers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogDriver {
    /// Empty for the engine's own choice.
    pub name: String,
    pub options: BTreeMap<String, String>,
}

impl LogDriver {
    /// What of it is for root alone.
    pub(super) fn of_root(&self) -> Option<&'static str> {
        // Others connect to wherever their options say.
        if !["", "json-file", "local", "journald", "none"].contains(&self.name.as_str()) {
            return Some("have another log driver than json-file, local, journald or none");
        }
        let is_plain = self.options.iter().all(|(option, value)| self.is_plain(option, value));
        (!is_plain).then_some("have other log options than max-size, max-file up to 100, compress and a tag such as {{.Name}}")
    }

    fn is_plain(&self, option: &str, value: &str) -> bool {
        // In the journal, tag and labels would let a line pass for another container's, or for the audit's.
        let has_own_file = ["json-file", "local"].contains(&self.name.as_str());
        match option {
            "max-size" | "compress" => true,
            "max-file" => value.parse().is_ok_and(|files: u32| files <= FILES_MAX),
            "labels" | "env" => has_own_file,
            // It is a template that the engine runs, and a program can take all of its memory.
            "tag" => {
                let rest =
                    TAG_FIELDS.iter().fold(value.to_owned(), |rest, one| rest.replace(one, "-"));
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
    fn what_could_harm_the_engine_or_forge_a_line_is_for_root() {
        for (name, option, value, is_roots) in [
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
            assert_eq!(log.of_root().is_some(), is_roots, "{log:?}");
        }
    }
}
