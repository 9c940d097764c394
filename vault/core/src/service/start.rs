//! What a task starts, as people and Docker's clients say it: in texts, of which an empty one says nothing.

use super::{ContainerOptions, Image, ImageRef, ImageUser, Limits, RunAs, SpecError, TaskSpec};

/// An image with what is said around it; without an image a command of the node, which nothing else is said of but a
/// user and limits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Start {
    pub image: String,
    pub entrypoint: Vec<String>,
    pub user: String,
    pub options: ContainerOptions,
}

impl Start {
    /// Leaves out what a command cannot have and runs well without, and gives the warning for that.
    pub fn drop_streams_of_command(&mut self) -> Option<&'static str> {
        let options = &mut self.options;
        if !self.image.is_empty() || !options.has_streams() {
            return None;
        }
        (options.log, options.has_tty, options.is_stdin_open) = Default::default();
        Some(
            "a command has no log driver, terminal or input: these options are ignored. See its output with 'coffer service logs'",
        )
    }
}

impl TaskSpec {
    /// What is started. The command, or the arguments of the image, stand in the specification.
    pub fn start(&self) -> Start {
        match &self.image {
            Some(image) => Start {
                image: image.reference.to_string(),
                entrypoint: image.entrypoint.clone(),
                user: image.user.as_str().to_owned(),
                options: image.options.clone(),
            },
            None => Start {
                user: self.user.map_or_else(String::new, |user| user.to_string()),
                options: ContainerOptions::limited(self.limits),
                ..Start::default()
            },
        }
    }

    /// Starts something else.
    pub fn set_start(&mut self, start: Start) -> Result<(), SpecError> {
        let Start { image, entrypoint, user, options } = start;
        self.limits = if image.is_empty() { options.limits } else { Limits::default() };
        (self.image, self.user) = if image.is_empty() {
            if wants_ports(&options) {
                return Err(SpecError::NodePorts);
            }
            if !entrypoint.is_empty() || options != ContainerOptions::limited(options.limits) {
                return Err(SpecError::ForImages);
            }
            let user = Some(user).filter(|user| !user.is_empty());
            (None, user.map(|user| RunAs::parse(&user)).transpose()?)
        } else {
            let (reference, user) = (ImageRef::parse(&image)?, ImageUser::parse(&user)?);
            (Some(Image { reference, entrypoint, user, options }), None)
        };
        Ok(())
    }
}

impl ContainerOptions {
    /// Nothing but limits: all that a command may have of these options.
    pub fn limited(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }
}

/// Whether it is asked for so that something can listen: a command has another way.
fn wants_ports(options: &ContainerOptions) -> bool {
    let binds = |capability: &String| capability.ends_with("NET_BIND_SERVICE");
    !options.ports.is_empty() || options.privileges.added.iter().any(binds)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{Port, Privileges, Protocol};

    #[test]
    fn what_is_started_reads_as_it_was_said() {
        let texts = |image: &str, user: &str| Start {
            image: image.to_owned(),
            user: user.to_owned(),
            ..Start::default()
        };
        let around = Start { entrypoint: vec!["sh".to_owned()], ..texts("nginx:1.27", "www-data") };
        let options = ContainerOptions::limited(Limits { pids: 5, ..Limits::default() });
        let limited = Start { options, ..Start::default() };
        for start in
            [limited, texts("", ""), texts("", "1000:50"), texts("nginx", ""), around.clone()]
        {
            let mut task = TaskSpec::default();
            task.set_start(start.clone()).unwrap();
            assert_eq!(task.start(), start);
        }
        let mut task = TaskSpec::default();
        let refused = task.set_start(Start { image: String::new(), ..around });
        assert_eq!(refused, Err(SpecError::ForImages));
        assert!(task.set_start(texts("", "www-data")).is_err(), "names are an image's");
    }

    #[test]
    fn a_command_that_is_to_listen_is_told_how_and_gets_no_capability() {
        let port = Port { protocol: Protocol::Tcp, target: 80, published: 80, is_mesh: false };
        let added = |capability: &str| ContainerOptions {
            privileges: Privileges { added: vec![capability.to_owned()], ..Privileges::default() },
            ..ContainerOptions::default()
        };
        for (options, expected) in [
            (
                ContainerOptions { ports: vec![port], ..ContainerOptions::default() },
                SpecError::NodePorts,
            ),
            (added("CAP_NET_BIND_SERVICE"), SpecError::NodePorts),
            (added("CAP_SYS_ADMIN"), SpecError::ForImages),
        ] {
            let start = Start { options, ..Start::default() };
            let said = format!("{start:?}");
            assert_eq!(TaskSpec::default().set_start(start), Err(expected), "{said}");
        }
    }
}
