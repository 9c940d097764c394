//! The name under which a node reports a container, which says who starts and stops it.
//!
//! Docker's containers have their own name. Podman's are `podman/NAME`, or `UNIT/NAME` if a systemd
//! unit owns them. No engine allows a slash in a name, so no container can pose as another kind.

use std::fmt;

use crate::words::quoted;

const PODMAN: &str = "podman";

/// The program through which a container is started and stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner<'a> {
    Docker,
    Podman,
    /// A unit that runs it with Podman, as Quadlet's do.
    Unit(&'a str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContainerName<'a> {
    pub owner: Owner<'a>,
    /// The name that its engine knows.
    pub name: &'a str,
}

impl<'a> ContainerName<'a> {
    pub fn parse(text: &'a str) -> Self {
        match text.split_once('/') {
            None => Self { owner: Owner::Docker, name: text },
            Some((PODMAN, name)) => Self { owner: Owner::Podman, name },
            Some((unit, name)) => Self { owner: Owner::Unit(unit), name },
        }
    }

    pub fn unit(self) -> Option<&'a str> {
        if let Owner::Unit(unit) = self.owner { Some(unit) } else { None }
    }

    /// Returns the command that does `start`, `restart` or `logs` for this container.
    pub(crate) fn command(self, verb: &str) -> String {
        match self.owner {
            Owner::Docker => format!("docker {verb} {}", quoted(self.name)),
            Owner::Podman => format!("podman {verb} {}", quoted(self.name)),
            Owner::Unit(unit) if verb == "logs" => format!("journalctl -u {}", quoted(unit)),
            Owner::Unit(unit) => format!("systemctl {verb} {}", quoted(unit)),
        }
    }
}

impl fmt::Display for ContainerName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.owner {
            Owner::Docker => f.write_str(self.name),
            Owner::Podman => write!(f, "{PODMAN}/{}", self.name),
            Owner::Unit(unit) => write!(f, "{unit}/{}", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_goes_through_the_containers_owner() {
        for (text, restart, logs) in [
            ("web", "docker restart web", "docker logs web"),
            ("podman/web", "podman restart web", "podman logs web"),
            ("a.service/web", "systemctl restart a.service", "journalctl -u a.service"),
        ] {
            let name = ContainerName::parse(text);

            assert_eq!([name.command("restart"), name.command("logs")], [restart, logs]);
            assert_eq!(name.to_string(), text);
        }
    }
}
