//! `--if-missing`: lets a script or a playbook repeat a command that creates something.

use std::fmt::Display;
use std::sync::Arc;

use coffer_core::environment::variable_for;
use coffer_core::secret::VersionRef;
use coffer_core::service::{Follow, ServiceSpec};

use crate::args::IfMissing;
use crate::client::{CallError, RejectionKind};
use crate::exit::Failure;
use crate::out;

/// An object that a command was about to create.
pub(super) struct Existing<T> {
    /// The result that the command reports, such as the object's ID.
    pub result: T,
    /// Each setting's name, and whether it is as requested.
    pub settings: Vec<(&'static str, bool)>,
}

impl IfMissing {
    /// Creates an object, unless the flag is set and the object exists. `what` names it for the user.
    pub(super) async fn ensure<T>(
        self,
        what: impl Display,
        find: impl AsyncFn() -> Result<Option<Existing<T>>, Failure>,
        create: impl AsyncFnOnce() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        if !self.is_set {
            return create().await;
        }

        let existing = match find().await? {
            Some(existing) => existing,
            None => match create().await {
                Ok(result) => {
                    self.report(false, what);
                    return Ok(result);
                }
                // Another host may have run the same command at the same time.
                Err(error) => match find().await {
                    Ok(Some(existing)) if existing.differences().is_empty() => existing,
                    Ok(_) | Err(_) => return Err(error),
                },
            },
        };

        let differences = existing.differences();
        if !differences.is_empty() {
            return Err(Failure::new(format_args!(
                "{what} already exists, but differs in: {}. Nothing was changed: update or remove it",
                differences.join(", ")
            )));
        }

        self.report(true, what);
        Ok(existing.result)
    }

    /// Says whether anything changed, if the flag is set.
    pub(super) fn report(self, is_unchanged: bool, what: impl Display) {
        if self.is_set && is_unchanged {
            out::error_line(format_args!("Unchanged: {what} already exists."));
        } else if self.is_set {
            out::error_line(format_args!("Created: {what}."));
        }
    }
}

impl<T> Existing<T> {
    fn differences(&self) -> Vec<&'static str> {
        self.settings.iter().filter(|(_, is_same)| !is_same).map(|(name, _)| *name).collect()
    }

    /// Chooses one that is as requested, if there are several.
    pub(super) fn closest(candidates: impl IntoIterator<Item = Self>) -> Option<Self> {
        candidates.into_iter().min_by_key(|candidate| candidate.differences().len())
    }
}

/// Turns the error for an object that does not exist into `None`.
pub(super) fn found<T>(result: Result<T, CallError>) -> Result<Option<T>, CallError> {
    match result {
        Err(CallError::Refused { refusal: RejectionKind::NotFound, .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Returns whether two lists have the same entries, in any order.
pub(super) fn is_same_set<T: PartialEq>(a: &[T], b: &[T]) -> bool {
    a.iter().all(|entry| b.contains(entry)) && b.iter().all(|entry| a.contains(entry))
}

/// Compares a stored service or volume with a requested one.
pub(super) fn compare_specs(
    stored: &ServiceSpec,
    requested: &ServiceSpec,
) -> Vec<(&'static str, bool)> {
    let [mut old, mut new] = [stored, requested].map(without_derived_settings);
    let [old_task, new_task] = [&mut old, &mut new].map(|spec| Arc::make_mut(&mut spec.task));

    // Each setting is taken out, so that the last comparison covers only the others.
    let [old_grants, new_grants] = [&mut old_task.grants, &mut new_task.grants].map(std::mem::take);
    let [old_folders, new_folders] =
        [&mut old_task.environment, &mut new_task.environment].map(std::mem::take);
    let [old_placement, new_placement] =
        [&mut old.placement, &mut new.placement].map(std::mem::take);

    // A later object's fields override an earlier one's.
    let has_same_files = if stored.task.environment.field_sources.len() > 1 {
        old_grants == new_grants
    } else {
        is_same_set(&old_grants, &new_grants)
    };

    let is_fixed = [stored, requested].map(|spec| !spec.task.environment.fixed_names.is_empty());
    vec![
        ("secrets or configs", has_same_files),
        ("folders or variables", old_folders == new_folders && is_fixed[0] == is_fixed[1]),
        ("placement", old_placement == new_placement),
        ("other settings", old == new),
    ]
}

/// Removes what the managers fill in, and what depends on when the object was created.
fn without_derived_settings(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    let is_volume = spec.is_volume();
    let task = Arc::make_mut(&mut spec.task);

    task.forced = 0;
    task.environment.fixed_names.clear();
    task.environment.field_sources.clear();
    task.grants.retain(|grant| !grant.is_followed());

    for grant in &mut task.grants {
        if is_volume && grant.variable == variable_for(grant.target.as_str()) {
            grant.variable = None;
        }
        if task.follow == Follow::Pinned {
            grant.version = VersionRef::Number(0);
        }
    }
    spec
}
