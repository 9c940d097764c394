//! Secrets in environment variables: which tasks can use them, and how rotation affects them.

use std::collections::BTreeSet;

use super::{Follow, Grant, TaskSpec};
use crate::name::{SecretName, VariableName};

/// The reason that a secret cannot be passed in an environment variable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VariableError {
    #[error(
        "only commands can receive a secret in their environment: remove env={variable} and have the container read {path}"
    )]
    Image { path: String, variable: VariableName },
    #[error(
        "cannot put {name} in the environment: configs and registry credentials cannot be passed as variables"
    )]
    NoSecret { name: SecretName },
    #[error(
        "the environment variable {0} is set twice, at least once from a secret: remove one of them"
    )]
    Twice(VariableName),
    #[error(
        "the environment variable {0} holds a secret and cannot change while the command runs: use --secret-update restart"
    )]
    Live(VariableName),
    #[error(
        "a folder's variables need a command with --secret-update restart or pinned. For a container, use a volume: coffer volume create --env"
    )]
    Folders,
}

impl Grant {
    /// Returns the file's path as the task sees it.
    fn path(&self) -> String {
        let target = &self.target;
        if target.is_absolute() {
            target.to_string()
        } else {
            format!("/run/{}s/{target}", self.class)
        }
    }
}

impl TaskSpec {
    /// Returns whether any secret is passed in an environment variable.
    pub fn has_secret_variables(&self) -> bool {
        self.environment.has_variables || self.grants.iter().any(|grant| grant.variable.is_some())
    }

    /// Replaces the default update mode with `follow` if any secret is passed in the environment.
    /// Files can change while a command runs, but variables cannot.
    pub fn set_default_follow(&mut self, follow: Follow) {
        if self.has_secret_variables() && self.follow == Follow::default() {
            self.follow = follow;
        }
    }

    /// Checks that the tasks can receive their variables from secrets, and that none is set twice.
    pub(super) fn validate_variables(&self, is_volume: bool) -> Result<(), VariableError> {
        // A running command's variables cannot change. A volume's holders read them at each start.
        let is_live = !is_volume && matches!(self.follow, Follow::Live(_));

        // A folder's variables cannot be updated live, or be passed to a service's container.
        let has_unusable_variables =
            self.environment.has_variables && (is_live || self.image.is_some());
        // A tag is for filling in placeholders, which only a volume does.
        let has_unusable_tag = self.environment.tag.is_some() && !is_volume;
        if has_unusable_variables || has_unusable_tag {
            return Err(VariableError::Folders);
        }

        let entries = self.env.iter().filter_map(|entry| entry.split_once('='));
        let mut names: BTreeSet<&str> = entries.map(|(name, _)| name).collect();
        for grant in &self.grants {
            let Some(variable) = &grant.variable else { continue };
            // A config can be a variable only in a volume.
            let may_be_variable = grant.is_file() && (grant.class.is_secret() || is_volume);
            if !may_be_variable {
                return Err(VariableError::NoSecret { name: grant.name.clone() });
            }
            if self.image.is_some() {
                let variable = variable.clone();
                return Err(VariableError::Image { path: grant.path(), variable });
            }
            if !names.insert(variable.as_str()) {
                return Err(VariableError::Twice(variable.clone()));
            }
            if is_live {
                return Err(VariableError::Live(variable.clone()));
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::ObjectId;
    use crate::secret::Class;
    use crate::service::tests::{grant, image, spec_with_grants, with};
    use crate::service::{Purpose, ServiceSpec, Signal, SpecError};

    fn name(text: &str) -> VariableName {
        VariableName::parse(text).unwrap()
    }

    fn in_variable(target: &str, variable: &str) -> Grant {
        let variable = Some(name(variable));
        Grant { variable, ..grant(ObjectId::from_entropy([1; 17]), "db", target) }
    }

    fn restarted(grants: Vec<Grant>) -> ServiceSpec {
        with(spec_with_grants("web", grants), |task| task.follow = Follow::Restart)
    }

    #[test]
    fn secret_variables_require_a_command_and_unique_names() {
        let db = || in_variable("x", "DB");
        let image_spec = |target: &str| {
            with(image(), |task| {
                (task.grants, task.follow) = (vec![in_variable(target, "DB")], Follow::Restart);
            })
        };
        let image_error =
            |path: &str| Err(VariableError::Image { path: path.to_owned(), variable: name("DB") });
        let no_secret = || Err(VariableError::NoSecret { name: db().name });
        let follow =
            |follow| with(spec_with_grants("web", vec![db()]), |task| task.follow = follow);
        let env = |entry: &str| with(restarted(vec![db()]), |task| task.env = vec![entry.into()]);
        for (spec, expected) in [
            (restarted(vec![db(), in_variable("y", "DB_2")]), Ok(())),
            (restarted(vec![db(), in_variable("y", "DB")]), Err(VariableError::Twice(name("DB")))),
            (env("D=DB=x"), Ok(())),
            (env("DB=x"), Err(VariableError::Twice(name("DB")))),
            (follow(Follow::Pinned), Ok(())),
            (follow(Follow::default()), Err(VariableError::Live(name("DB")))),
            (follow(Follow::Live(Some(Signal::TERM))), Err(VariableError::Live(name("DB")))),
            (image_spec("x"), image_error("/run/secrets/x")),
            (image_spec("/etc/x"), image_error("/etc/x")),
            (restarted(vec![Grant { class: Class::Config, ..db() }]), no_secret()),
            (restarted(vec![Grant { purpose: Purpose::Registry, ..db() }]), no_secret()),
        ] {
            let checked = spec.clone().checked().map(drop);
            assert_eq!(checked, expected.map_err(SpecError::from), "{spec:?}");
        }
    }

    #[test]
    fn secret_variables_default_to_restart_on_rotation() {
        let live = Follow::default();
        let signalled = Follow::Live(Some(Signal::TERM));
        let plain = grant(ObjectId::from_entropy([1; 17]), "db", "x");
        for (grant, follow, expected) in [
            (&plain, live, live),
            (&in_variable("x", "DB"), live, Follow::Restart),
            (&in_variable("x", "DB"), signalled, signalled),
            (&in_variable("x", "DB"), Follow::Pinned, Follow::Pinned),
        ] {
            let grants = vec![grant.clone()];
            let mut task = TaskSpec { grants, follow, ..TaskSpec::default() };
            task.set_default_follow(Follow::Restart);
            assert_eq!(task.follow, expected, "{grant:?}, {follow:?}");
        }
    }
}
