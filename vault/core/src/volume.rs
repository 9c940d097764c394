//! Volumes: secrets for containers that are nobody's tasks. Each has a service of its name, whose tasks hold the secrets on
//! the nodes. The log of such a task says who reads them, in lines of the form that is here.

use std::fmt;

/// On a service that is there for a volume alone.
pub const VOLUME_LABEL: &str = "coffer.volume";

/// The line of a node that serves no volumes to a Docker Engine.
pub const NOT_SERVED: &str = "this node serves no volumes to Docker: COFFERD_VOLUMES is not set";

/// Nodes keep lines of 16 KiB whole, and one has two lists.
const LIST_BYTES_MAX: usize = 7 * 1024;

/// Who reads a volume on one node, and what.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Readers {
    /// Their names.
    pub containers: Vec<String>,
    /// Secrets and configs with their versions: `db-password@3`.
    pub versions: Vec<String>,
}

impl Readers {
    /// Reads a line. In place of names that had no room stands a last one such as `+5`.
    pub fn parse(line: &str) -> Option<Self> {
        let (containers, versions) = line.strip_prefix("containers=")?.split_once(" versions=")?;
        let names = |list: &str| {
            list.split(',').filter(|name| !name.is_empty()).map(str::to_owned).collect()
        };
        Some(Self { containers: names(containers), versions: names(versions) })
    }
}

impl fmt::Display for Readers {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (containers, versions) = (listed(&self.containers), listed(&self.versions));
        write!(out, "containers={containers} versions={versions}")
    }
}

fn listed(names: &[String]) -> String {
    let mut list = String::new();
    for (at, name) in names.iter().enumerate() {
        if list.len().saturating_add(name.len()) > LIST_BYTES_MAX {
            return format!("{list}+{}", names.len().saturating_sub(at));
        }
        list.push_str(name);
        list.push(',');
    }
    list.pop();
    list
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_says_who_reads_what() {
        for (containers, versions, expected) in [
            (&[][..], &["db@1"][..], "containers= versions=db@1"),
            (&["web.1.x", "api"], &["db@3", "key@1"], "containers=web.1.x,api versions=db@3,key@1"),
            (&["web"], &[], "containers=web versions="),
        ] {
            let owned = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
            let readers = Readers { containers: owned(containers), versions: owned(versions) };
            assert_eq!(readers.to_string(), expected);
            assert_eq!(Readers::parse(expected), Some(readers), "{expected}");
        }
        for other in ["", "hello", "containers=web", "versions=db@1"] {
            assert_eq!(Readers::parse(other), None, "{other:?}");
        }
    }

    #[test]
    fn a_line_is_never_cut_and_says_how_much_is_missing() {
        let names: Vec<String> = (0..10_000).map(|number| format!("web.{number}")).collect();
        let line = Readers { containers: names.clone(), versions: names }.to_string();
        assert!(line.len() < 16 * 1024, "{}", line.len());
        let Readers { containers, versions } = Readers::parse(&line).unwrap();
        let missing = 10_000 - (containers.len() - 1);
        assert_eq!(containers.last(), Some(&format!("+{missing}")));
        assert_eq!(containers, versions);
    }
}
