//! The paths at which a task finds its secrets and configs, and checks for conflicts between them.

use std::collections::BTreeMap;

use super::task_spec::{Grant, TaskSpec};
use crate::limits::TARGET_DEPTH_MAX;
use crate::name::{SecretName, Target, TargetError};
use crate::secret::Class;

/// An error for an invalid or conflicting target.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetPathError {
    #[error(transparent)]
    Target(#[from] TargetError),
    /// Matches Swarm's message.
    #[error("{class} references '{first}' and '{second}' have a conflicting target: '{target}'")]
    Twice { class: Class, first: SecretName, second: SecretName, target: Target },
    #[error(
        "{path} cannot be both the file for {file} and a directory for {inside}: change one of the targets"
    )]
    FileAndDirectory { path: String, file: SecretName, inside: SecretName },
}

impl Grant {
    /// Returns the target's path relative to `/run/secrets` or `/run/configs`, if it is in that
    /// directory.
    pub fn name_in_directory(&self) -> Option<&str> {
        let target = self.target.as_str();
        let directory = if self.class.is_secret() { "/run/secrets/" } else { "/run/configs/" };
        if self.target.is_absolute() { target.strip_prefix(directory) } else { Some(target) }
    }

    /// Returns the path of the link that a container needs when the target is outside the two
    /// standard directories. As in Docker, configs default to the root directory.
    pub fn link(&self) -> Option<String> {
        if self.target.is_absolute() {
            self.name_in_directory().is_none().then(|| self.target.to_string())
        } else {
            (!self.class.is_secret()).then(|| format!("/{}", self.target))
        }
    }
}

impl TaskSpec {
    /// Checks that every file has a unique path that this kind of task supports.
    pub(super) fn validate_targets(&self) -> Result<(), TargetPathError> {
        let mut by_path: BTreeMap<String, &Grant> = BTreeMap::new();
        for grant in self.files() {
            // Only a container can have a target outside the secrets or configs directory.
            let name = grant.name_in_directory();
            if name.is_none() && self.image.is_none() {
                return Err(TargetError::Absolute.into());
            }
            if name.is_some_and(|name| name.matches('/').count() > TARGET_DEPTH_MAX) {
                return Err(TargetError::TooDeep.into());
            }

            // In a container, a grant can take two paths: its file, and a link to that file.
            let file = name.map(|name| format!("/run/{}s/{name}", grant.class));
            let link = if self.image.is_some() { grant.link() } else { None };
            let mut paths = file.into_iter().chain(link);
            if let Some(first) = paths.find_map(|path| by_path.insert(path, grant)) {
                return Err(TargetPathError::Twice {
                    class: grant.class,
                    first: first.name.clone(),
                    second: grant.name.clone(),
                    target: grant.target.clone(),
                });
            }
        }

        // No file may be where another one needs a directory.
        for (path, inner) in &by_path {
            let mut parents = path.match_indices('/').filter_map(|(index, _)| path.get(..index));
            if let Some((dir, outer)) = parents.find_map(|dir| by_path.get_key_value(dir)) {
                let file = outer.name.clone();
                let inside = inner.name.clone();
                return Err(TargetPathError::FileAndDirectory { path: dir.clone(), file, inside });
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ObjectId;
    use crate::service::tests::{grant, image, spec, with};
    use crate::service::{Mount, ServiceSpec, Source};

    /// Grants a secret for each target, or a config if the target starts with `config:`.
    fn with_targets(spec: ServiceSpec, targets: &[&str]) -> ServiceSpec {
        let to_grant = |target: &&str| {
            let config = target.strip_prefix("config:");
            let class = if config.is_some() { Class::Config } else { Class::Secret };
            Grant { class, ..grant(ObjectId::from_entropy([1; 17]), "a", config.unwrap_or(target)) }
        };
        with(spec, |task| task.grants = targets.iter().map(to_grant).collect())
    }

    #[test]
    fn invalid_or_conflicting_targets_are_rejected() {
        let deepest = "d/".repeat(8) + "x";
        let too_deep = "d/".repeat(9) + "x";
        for (has_image, targets, expected) in [
            (false, &["a/b", "a/c/d", "/run/secrets/a/e", "a-b", "config:a"][..], ""),
            (false, &[deepest.as_str()], ""),
            (false, &[too_deep.as_str()], "a target can be at most 8 directories below"),
            (false, &["/run/configs/a"], "a command's secrets must be under"),
            (false, &["a/b", "/run/secrets/a/b"], "secret references 'a' and 'a' have a conf"),
            (false, &["a/b/c", "a-b", "a"], "/run/secrets/a cannot be both the file"),
            (true, &["config:etc/a", "/etc/a"], "secret references 'a' and 'a' have a conf"),
            (true, &["config:etc/a/b", "/etc/a"], "/etc/a cannot be both the file"),
        ] {
            let spec = with_targets(if has_image { image() } else { spec("web") }, targets);
            let message = spec.checked().err().map_or_default(|error| error.to_string());
            let is_expected =
                message.starts_with(expected) && message.is_empty() == expected.is_empty();
            assert!(is_expected, "{targets:?}: {message}");
        }
    }

    #[test]
    fn link_at_parent_directory_of_mount_is_rejected() {
        let spec = with(with_targets(image(), &["config:/app"]), |task| {
            let source = Source::Bind { path: "/data".into(), propagation: String::new() };
            let mount = Mount { target: "/app/data".into(), is_read_only: false, source };
            task.image.as_mut().unwrap().options.mounts = vec![mount];
        });
        assert!(
            spec.checked().unwrap_err().to_string().starts_with("/app is inside or above a mount")
        );
    }
}
