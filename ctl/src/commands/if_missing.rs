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
    /// Creates an object. If the flag is set and the object exists, checks instead that it has the
    /// requested settings. `what` names the object for the user.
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
                    self.report_created(what);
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
                "{what} already exists, but differs in: {}. \
                 Nothing was changed: update or remove it",
                differences.join(", ")
            )));
        }

        self.report_unchanged(what);
        Ok(existing.result)
    }

    /// Tells a script that passed the flag that the object is new.
    pub(super) fn report_created(self, what: impl Display) {
        if self.is_set {
            out::error_line(format_args!("Created: {what}."));
        }
    }

    /// Tells a script that passed the flag that the object was already there.
    pub(super) fn report_unchanged(self, what: impl Display) {
        if self.is_set {
            out::error_line(format_args!("Unchanged: {what} already exists."));
        }
    }
}

impl<T> Existing<T> {
    /// Returns the names of the settings that are not as requested.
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

/// Compares a stored service or volume with a requested one. Returns the name of each group of
/// settings, and whether it is the same in both.
pub(super) fn compare_specs(
    stored: &ServiceSpec,
    requested: &ServiceSpec,
) -> Vec<(&'static str, bool)> {
    // Read these first, since they depend on derived settings. Only whether names are fixed is
    // compared, because the names themselves depend on when the object was created.
    let has_fixed_names = |spec: &ServiceSpec| !spec.task.environment.fixed_names.is_empty();
    let has_same_fixing = has_fixed_names(stored) == has_fixed_names(requested);
    let has_several_field_sources = stored.task.environment.field_sources.len() > 1;

    let stored = without_derived_settings(stored);
    let mut requested = without_derived_settings(requested);

    // The order matters if several objects supply fields, because a later one overrides the others.
    let has_same_grants = if has_several_field_sources {
        stored.task.grants == requested.task.grants
    } else {
        is_same_set(&stored.task.grants, &requested.task.grants)
    };
    let has_same_environment = stored.task.environment == requested.task.environment;
    let has_same_placement = stored.placement == requested.placement;

    // Make those three groups equal, so that the last comparison covers only the other settings.
    let task = Arc::make_mut(&mut requested.task);
    task.grants.clone_from(&stored.task.grants);
    task.environment.clone_from(&stored.task.environment);
    requested.placement.clone_from(&stored.placement);

    vec![
        ("secrets or configs", has_same_grants),
        ("folders or variables", has_same_environment && has_same_fixing),
        ("placement", has_same_placement),
        ("other settings", stored == requested),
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
