//! A task's launch settings in the form that users and Docker clients provide them. The settings
//! are strings, and an empty string means unset.

use super::{ContainerOptions, Image, ImageRef, ImageUser, Limits, RunAs, SpecError, TaskSpec};

/// An image and its options. Without an image, the task is a command on the node, and only the user
/// and limits may be set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LaunchSettings {
    pub image: String,
    pub entrypoint: Vec<String>,
    pub user: String,
    pub options: ContainerOptions,
}

impl LaunchSettings {
    /// Drops the logging, terminal and stdin options, which a command does not support but can run
    /// without. Returns a warning if any was set.
    pub fn drop_stream_options(&mut self) -> Option<&'static str> {
        let options = &mut self.options;
        if !self.image.is_empty() || !options.has_streams() {
            return None;
        }
        (options.log, options.has_tty, options.is_stdin_open) = Default::default();
        Some(
            "log driver, terminal and stdin options do not apply to a command and are ignored. View its output with 'coffer service logs'",
        )
    }
}

impl TaskSpec {
    /// Returns the launch settings. They exclude the command or image arguments, which stay in the
    /// spec.
    pub fn launch_settings(&self) -> LaunchSettings {
        match &self.image {
            Some(image) => LaunchSettings {
                image: image.reference.to_string(),
                entrypoint: image.entrypoint.clone(),
                user: image.user.as_str().to_owned(),
                options: image.options.clone(),
            },
            None => LaunchSettings {
                user: self.user.map_or_else(String::new, |user| user.to_string()),
                options: ContainerOptions::from_limits(self.limits),
                ..LaunchSettings::default()
            },
        }
    }

    /// Replaces the launch settings.
    pub fn set_launch_settings(&mut self, start: LaunchSettings) -> Result<(), SpecError> {
        let LaunchSettings { image, entrypoint, user, options } = start;
        self.limits = if image.is_empty() { options.limits } else { Limits::default() };
        (self.image, self.user) = if image.is_empty() {
            if wants_ports(&options) {
                return Err(SpecError::NodePorts);
            }
            if !entrypoint.is_empty() || options != ContainerOptions::from_limits(options.limits) {
                return Err(SpecError::ForImages);
            }
            let user = Some(user).filter(|user| !user.is_empty());
            (None, user.map(|user| RunAs::parse(&user)).transpose()?)
        } else {
            let reference = ImageRef::parse(&image)?;
            let user = ImageUser::parse(&user)?;
            (Some(Image { reference, entrypoint, user, options }), None)
        };
        Ok(())
    }
}

impl ContainerOptions {
    /// Creates options that only set limits, which is all that a command supports.
    pub fn from_limits(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }
}

/// Returns whether the options publish a port or add `NET_BIND_SERVICE`. Commands need neither,
/// because they listen directly on the node's ports.
fn wants_ports(options: &ContainerOptions) -> bool {
    let is_bind_capability = |capability: &String| capability.ends_with("NET_BIND_SERVICE");
    !options.ports.is_empty() || options.privileges.added.iter().any(is_bind_capability)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::service::{Port, Privileges, Protocol};

    #[test]
    fn launch_settings_round_trip() {
        let start_with = |image: &str, user: &str| LaunchSettings {
            image: image.to_owned(),
            user: user.to_owned(),
            ..LaunchSettings::default()
        };
        let with_entrypoint = LaunchSettings {
            entrypoint: vec!["sh".to_owned()],
            ..start_with("nginx:1.27", "www-data")
        };
        let options = ContainerOptions::from_limits(Limits { pids: 5, ..Limits::default() });
        let limited = LaunchSettings { options, ..LaunchSettings::default() };
        for start in [
            limited,
            start_with("", ""),
            start_with("", "1000:50"),
            start_with("nginx", ""),
            with_entrypoint.clone(),
        ] {
            let mut task = TaskSpec::default();
            task.set_launch_settings(start.clone()).unwrap();
            assert_eq!(task.launch_settings(), start);
        }
        let mut task = TaskSpec::default();
        let refused =
            task.set_launch_settings(LaunchSettings { image: String::new(), ..with_entrypoint });
        assert_eq!(refused, Err(SpecError::ForImages));
        assert!(
            task.set_launch_settings(start_with("", "www-data")).is_err(),
            "a user name requires an image"
        );
    }

    #[test]
    fn port_options_on_a_command_fail_with_a_hint() {
        let port = Port { protocol: Protocol::Tcp, target: 80, published: 80, is_mesh: false };
        let with_capability = |capability: &str| ContainerOptions {
            privileges: Privileges { added: vec![capability.to_owned()], ..Privileges::default() },
            ..ContainerOptions::default()
        };
        for (options, expected) in [
            (
                ContainerOptions { ports: vec![port], ..ContainerOptions::default() },
                SpecError::NodePorts,
            ),
            (with_capability("CAP_NET_BIND_SERVICE"), SpecError::NodePorts),
            (with_capability("CAP_SYS_ADMIN"), SpecError::ForImages),
        ] {
            let start = LaunchSettings { options, ..LaunchSettings::default() };
            let context = format!("{start:?}");
            assert_eq!(TaskSpec::default().set_launch_settings(start), Err(expected), "{context}");
        }
    }
}
