//! Turns the folders of a spec into grants. Whoever can write to a folder chooses its names and
//! values, so a secret that does not fit is left out, and never displaces one that was delivered.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use crate::environment::{
    FIELDS_DIR, Folder, INDEX_FILE, STAGE, TOTAL_BYTES_MAX, VALUE_BYTES_MAX, is_dangerous,
    variable_for,
};
use crate::id::ObjectId;
use crate::limits::{GRANTS_MAX, TARGET_DEPTH_MAX};
use crate::name::{Folded, SecretName, Target, VariableName};
use crate::secret::fields::Form;
use crate::secret::{Class, Secret, VersionLabel, VersionRef};
use crate::service::{Grant, PUBLIC_MODE, Purpose, ServiceSpec, TaskSpec};
use crate::state::State;

/// The number of secrets that are examined for one spec, including overridden ones.
const EXAMINED_MAX: usize = 4 * GRANTS_MAX;

/// The reason that a volume or service differs from its folders.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FolderProblem {
    #[error("{0} is left out: {1}")]
    LeftOut(SecretName, Omission),
    #[error("{0} stays at version {1}: {2}")]
    HeldBack(SecretName, u32, Omission),
    #[error("the folder {0} has no secrets; fill it, or stop following it with --folder-rm")]
    Empty(Folder),
    #[error(
        "its folders are too large: the limits are {GRANTS_MAX} files, and {} KiB of variables", TOTAL_BYTES_MAX >> 10
    )]
    Outgrown,
    #[error(
        "it gets no new names, because {0} approved its folders and lost the permission to use them. Anyone who has that permission takes over by updating it"
    )]
    Unapproved(String),
    #[error("it is frozen, and gets nothing new until someone adopts it. See: coffer exposure ls")]
    Frozen,
}

impl FolderProblem {
    /// Returns whether the problem affects one of these secrets, or the whole folder.
    pub(super) fn affects(&self, names: &BTreeSet<&str>) -> bool {
        match self {
            Self::LeftOut(name, _) | Self::HeldBack(name, ..) => names.contains(name.as_str()),
            Self::Empty(folder) => names.iter().any(|name| folder.relative(name).is_some()),
            Self::Outgrown | Self::Unapproved(_) | Self::Frozen => true,
        }
    }
}

/// The reason that a secret in a followed folder is not delivered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Omission {
    #[error("its name does not make a valid variable; rename it")]
    Name,
    #[error("its path is too long, or conflicts with another file; rename it")]
    Path,
    #[error("{1} also sets {0}; rename one of them")]
    Ambiguous(VariableName, SecretName),
    #[error("{0} can run code in the app; to accept that, pass --allow {0}")]
    Dangerous(VariableName),
    #[error(
        "a variable must be UTF-8 text of at most {} KiB, without NUL bytes", VALUE_BYTES_MAX >> 10
    )]
    Value,
    #[error(
        "a shell would run it, unless it is one plain word; to accept that, pass --allow {STAGE}"
    )]
    Stage,
    #[error("it has fields; grant it by name, with --secret")]
    Fields,
    #[error("it is a template, which must be granted by name")]
    Template,
}

/// A spec with the grants of its folders.
pub(in crate::state) struct Expansion {
    pub spec: ServiceSpec,
    pub problems: Vec<FolderProblem>,
    /// The value for `Service::is_incomplete`.
    pub is_incomplete: bool,
}

/// The secrets that a spec may get besides those that it has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Additions {
    All,
    /// Those that take the place of one that is gone. The folders are approved, but too large.
    Successors,
    None,
}

/// The grants chosen so far, which take precedence over the remaining secrets.
struct Selection<'a> {
    spec: &'a ServiceSpec,
    /// The followed grants from before the change.
    delivered: BTreeMap<(ObjectId, &'a str), &'a Grant>,
    /// The paths of those that remain. A later folder may override one, but not crowd it out.
    reserved: BTreeSet<&'a str>,
    /// The variables or paths of those that are gone, which an overridden secret takes over.
    vacated: BTreeSet<&'a str>,
    paths: BTreeSet<&'a str>,
    variables: BTreeSet<VariableName>,
    grants: Vec<Grant>,
    problems: Vec<FolderProblem>,
}

impl State {
    pub(in crate::state) fn secrets_in<'a>(
        &'a self,
        folder: &'a Folder,
    ) -> impl Iterator<Item = &'a Secret> {
        let entries = self.secrets().named_from(&Folded::of(folder.as_str()), None);
        entries.map_while(|(name, secret)| folder.relative(name.as_str()).map(|_| secret.as_ref()))
    }

    /// Replaces a spec's followed grants. Unless `may_add`, it gets only the secrets in `present`.
    pub(in crate::state) fn expand(
        &self,
        spec: &ServiceSpec,
        present: &[Grant],
        may_add: bool,
    ) -> Expansion {
        let complete = self.select_within_limits(spec, present);
        if may_add {
            return complete;
        }
        let restricted = self.select(spec, present, Additions::None);
        let is_incomplete = complete.is_incomplete || restricted.spec != complete.spec;
        Expansion { is_incomplete, ..restricted }
    }

    /// Chooses the grants for a spec's folders. `present` are the grants from before the change.
    fn select(&self, spec: &ServiceSpec, present: &[Grant], additions: Additions) -> Expansion {
        let mut expanded = self.without_followed_grants(spec);

        let mut selection = Selection::new(self, &expanded, present);
        // Without approval, a secret may not even take the name of one that is gone.
        let is_unapproved = additions == Additions::None;
        #[cfg(any(test, feature = "planted"))]
        let is_unapproved =
            is_unapproved && !crate::planted::on(crate::planted::Bug::VacatedNameApproves);
        if is_unapproved {
            selection.vacated.clear();
        }

        // A later folder overrides an earlier one, so it chooses first.
        for folder in spec.task.environment.folders.iter().rev() {
            let secrets = match additions {
                Additions::All => self.secrets_in(folder).collect(),
                Additions::Successors | Additions::None => {
                    selection.without_new_names(self, folder)
                }
            };
            selection.add_folder(self, folder, secrets);
        }

        let Selection { mut grants, problems, .. } = selection;
        grants.sort_by(|a, b| a.target.cmp(&b.target));
        Arc::make_mut(&mut expanded.task).grants.extend(grants);
        Expansion { spec: expanded, is_incomplete: !problems.is_empty(), problems }
    }

    /// Chooses all secrets in a spec's folders or, if those have become too large, keeps the ones
    /// that it already has.
    fn select_within_limits(&self, spec: &ServiceSpec, present: &[Grant]) -> Expansion {
        let folders = spec.task.environment.folders.iter();
        let mut secrets = folders.flat_map(|folder| self.secrets_in(folder));
        if secrets.nth(EXAMINED_MAX).is_none() {
            let complete = self.select(spec, present, Additions::All);
            if self.fits(&complete.spec.task) {
                return complete;
            }
        }

        let mut kept = self.select(spec, present, Additions::Successors);
        kept.problems.insert(0, FolderProblem::Outgrown);
        Expansion { is_incomplete: true, ..kept }
    }

    /// Returns a spec with only the grants that it names itself, and their variables.
    fn without_followed_grants(&self, spec: &ServiceSpec) -> ServiceSpec {
        let mut named = spec.clone();
        Arc::make_mut(&mut named.task).grants.retain(|grant| !grant.is_followed());
        self.name_variables(&mut named);
        self.list_field_sources(&mut named);
        named
    }

    pub(super) fn fits(&self, task: &TaskSpec) -> bool {
        let sizes = task.grants.iter().filter(|grant| grant.field.is_none()).filter_map(|grant| {
            let variable = grant.variable.as_ref()?;
            let version = self.any_value(grant.object)?.resolve(&grant.version)?;
            Some(variable.as_str().len().saturating_add(version.sealed.text.len()))
        });
        task.grants.len() <= GRANTS_MAX && sizes.sum::<usize>() <= TOTAL_BYTES_MAX
    }

    /// Makes variables of the plain secrets that a volume for variables grants by name.
    fn name_variables(&self, spec: &mut ServiceSpec) {
        if !spec.is_volume() || !spec.task.environment.has_variables {
            return;
        }
        for grant in &mut Arc::make_mut(&mut spec.task).grants {
            let secret = self.secrets().get(grant.object).filter(|secret| !secret.is_template);
            let version = secret.and_then(|secret| secret.resolve(&grant.version));
            if version.is_some_and(|version| grant.field.is_some() || version.form.is_text())
                && grant.is_public()
                && grant.variable.is_none()
            {
                grant.variable = grant.name_in_directory().and_then(variable_for);
            }
        }
    }

    /// Lists the objects whose fields a volume for variables takes. With fixed names, a new one is
    /// limited to the fields that it has now.
    fn list_field_sources(&self, spec: &mut ServiceSpec) {
        let takes_fields = spec.is_volume() && spec.task.environment.has_variables;
        let TaskSpec { grants, environment, .. } = Arc::make_mut(&mut spec.task);
        let previous = std::mem::take(&mut environment.field_sources);

        for grant in grants.iter().filter(|grant| takes_fields && grant.may_give_fields()) {
            let version =
                self.secrets().get(grant.object).and_then(|secret| secret.resolve(&grant.version));
            let Some(version) = version.filter(|version| version.form.is_object()) else {
                continue;
            };

            let fixed = match previous.get(&grant.object) {
                _ if environment.fixed_names.is_empty() => BTreeSet::new(),
                Some(fixed) => fixed.clone(),
                None => version.form.fields().collect(),
            };
            environment.field_sources.insert(grant.object, fixed);
        }
    }
}

impl<'a> Selection<'a> {
    /// Starts with the paths and variables that `spec` sets itself. `present` are the grants from
    /// before the change.
    fn new(state: &State, spec: &'a ServiceSpec, present: &'a [Grant]) -> Self {
        // The spec sets variables through `NAME=value` entries, and through its own grants.
        let env_names = spec.task.env.iter().filter_map(|entry| entry.split('=').next());
        let env_variables = env_names.filter_map(|name| VariableName::parse(name).ok());
        let granted_variables = spec.task.grants.iter().filter_map(|grant| grant.variable.clone());

        // A grant is gone if its secret was removed, or is no longer at that path in a followed
        // folder.
        let followed = present.iter().filter(|grant| grant.is_followed());
        let (remaining, gone): (Vec<_>, Vec<_>) = followed.clone().partition(|grant| {
            let mut folders = spec.task.environment.folders.iter();
            state.secrets().get(grant.object).is_some()
                && folders.any(|folder| {
                    folder.relative(grant.name.as_str()) == Some(grant.target.as_str())
                })
        });

        Self {
            spec,
            reserved: remaining.iter().map(|grant| grant.target.as_str()).collect(),
            vacated: gone.iter().map(|grant| grant.followed_name()).collect(),
            delivered: followed
                .map(|grant| ((grant.object, grant.target.as_str()), grant))
                .collect(),
            paths: spec.paths().chain([INDEX_FILE, FIELDS_DIR]).collect(),
            variables: granted_variables.chain(env_variables).collect(),
            grants: Vec::new(),
            problems: Vec::new(),
        }
    }

    /// Returns a folder's secrets that are delivered already, or can replace one that is gone.
    fn without_new_names(&self, state: &'a State, folder: &'a Folder) -> Vec<&'a Secret> {
        let remaining = self.delivered.keys().filter_map(|(id, path)| {
            let secret = state.secrets().get(*id)?.as_ref();
            (folder.relative(secret.name.as_str()) == Some(path)).then_some(secret)
        });
        let examined = if self.vacated.is_empty() { 0 } else { EXAMINED_MAX };
        let successors = state.secrets_in(folder).take(examined).filter(|secret| {
            let path = folder.relative(secret.name.as_str()).unwrap_or_default();
            let variable = variable_for(path).filter(|_| self.spec.task.environment.has_variables);
            self.vacated.contains(variable.as_ref().map_or(path, VariableName::as_str))
                && !self.delivered.contains_key(&(secret.id, path))
        });
        remaining.chain(successors).collect()
    }

    /// Grants those of a folder's secrets that fit, and records why the others are left out.
    fn add_folder(&mut self, state: &State, folder: &Folder, secrets: Vec<&'a Secret>) {
        // Skip the secrets that the spec grants by name, that are not among its fixed names if it
        // has any, or whose current version is deleted.
        let named: BTreeSet<_> = self.spec.task.grants.iter().map(|grant| grant.object).collect();
        let fixed = &self.spec.task.environment.fixed_names;
        let mut candidates: Vec<_> = secrets
            .into_iter()
            .filter(|secret| !named.contains(&secret.id))
            .filter(|secret| fixed.is_empty() || fixed.contains(&secret.name.folded()))
            .filter(|secret| state.refuse_deleted(secret, secret.current(), state.clock).is_ok())
            .filter_map(|secret| Some((secret, folder.relative(secret.name.as_str())?)))
            .collect();

        // Delivered secrets choose first, so that a new one cannot displace them.
        candidates
            .sort_by_cached_key(|(secret, path)| !self.delivered.contains_key(&(secret.id, path)));

        // The secret in this folder that sets each variable.
        let mut sources = BTreeMap::new();
        for (secret, path) in candidates {
            match self.grant_for(state, secret, path, &sources) {
                Ok(Some(grant)) => {
                    self.paths.insert(path);
                    let variable = grant.variable.clone();
                    sources.extend(variable.map(|variable| (variable, secret.name.clone())));
                    self.grants.push(grant);
                }
                Ok(None) => {}
                Err(reason) => {
                    self.problems.push(FolderProblem::LeftOut(secret.name.clone(), reason));
                }
            }
        }

        // Only now reserve the variables. Within a folder a clash is a problem, and between folders
        // it is an override.
        self.variables.extend(sources.into_keys());
    }

    /// Builds the grant for a secret at `path`, or returns `None` if it is overridden or has no
    /// current version. `sources` are the variables that its own folder has set so far.
    fn grant_for(
        &mut self,
        state: &State,
        secret: &Secret,
        path: &'a str,
        sources: &BTreeMap<VariableName, SecretName>,
    ) -> Result<Option<Grant>, Omission> {
        if self.paths.contains(path) || secret.current_version().is_none() {
            return Ok(None);
        }
        if secret.is_template {
            return Err(Omission::Template);
        }

        // Only a new secret has to yield to those of an earlier folder.
        let is_delivered = self.delivered.contains_key(&(secret.id, path));
        let conflicts = !is_delivered && self.conflicts_with_earlier_folder(state, secret, path);
        if conflicts || !self.has_room_for(path) {
            return Err(Omission::Path);
        }
        let grant = followed_grant(secret, Target::parse(path).map_err(|_| Omission::Path)?);

        let environment = &self.spec.task.environment;
        if environment.tag.is_some() {
            // A volume with a tag fills in placeholders and sets no variables itself, so only the
            // value is checked, and not the name.
            let needs_word = false;
            return self.hold_back_unfit(state, secret, grant, needs_word).map(Some);
        }
        if !environment.has_variables {
            return Ok(Some(grant));
        }

        let variable = variable_for(path).ok_or(Omission::Name)?;
        if self.variables.contains(&variable) {
            // The spec itself, or a later folder, overrides it.
            return Ok(None);
        }
        if let Some(other) = sources.get(&variable) {
            return Err(Omission::Ambiguous(variable, other.clone()));
        }
        let is_allowed = environment.allowed.contains(&variable);
        if !is_allowed && is_dangerous(&variable) {
            return Err(Omission::Dangerous(variable));
        }

        // `STAGE` is the variable `ENV`. An interactive shell runs the file that it names, so its
        // value may only be one plain word.
        let needs_word = !is_allowed && variable.as_str() == STAGE;
        let grant = self.hold_back_unfit(state, secret, grant, needs_word)?;
        Ok(Some(Grant { variable: Some(variable), ..grant }))
    }

    /// Pins a grant to an earlier version, if its secret's value cannot be a variable.
    fn hold_back_unfit(
        &mut self,
        state: &State,
        secret: &Secret,
        grant: Grant,
        needs_word: bool,
    ) -> Result<Grant, Omission> {
        let unfit = delivered_forms(secret).find_map(|form| unfit_reason(form, needs_word));
        let Some(reason) = unfit else { return Ok(grant) };

        let Some(number) = self.last_good_version(state, secret, grant.target.as_str(), needs_word)
        else {
            return Err(reason);
        };
        self.problems.push(FolderProblem::HeldBack(secret.name.clone(), number, reason));
        Ok(Grant { version: VersionRef::Number(number), ..grant })
    }

    /// Returns the version that a delivered variable keeps while its current one is unfit.
    fn last_good_version(
        &self,
        state: &State,
        secret: &Secret,
        path: &str,
        needs_word: bool,
    ) -> Option<u32> {
        let delivered: &BTreeMap<(ObjectId, &str), &Grant> = &self.delivered;
        let delivered = delivered.get(&(secret.id, path))?;
        let previous = VersionRef::Label(VersionLabel::previous());
        let recent = [&delivered.version, &previous]
            .into_iter()
            .filter_map(|version| secret.resolve(version));
        let held = state.held_counts(secret.id).filter_map(|holder| secret.version(holder.version));
        let good =
            recent.chain(held).find(|version| unfit_reason(&version.form, needs_word).is_none());
        good.map(|version| version.number)
    }

    /// Returns whether a path is above or below a secret of an earlier folder. That secret may be
    /// overridden now, but must be able to return.
    fn conflicts_with_earlier_folder(&self, state: &State, secret: &Secret, path: &str) -> bool {
        let folders = self.spec.task.environment.folders.iter();
        let mut earlier =
            folders.take_while(|folder| folder.relative(secret.name.as_str()) != Some(path));
        earlier.any(|folder| {
            let below = Folder::parse(&format!("{folder}{path}/"));
            let mut above = parents_of(path).map(|parent| Folded::of(&format!("{folder}{parent}")));
            below.is_ok_and(|below| state.secrets_in(&below).next().is_some())
                || above.any(|name| state.secrets().by_name(&name).is_some())
        })
    }

    /// Returns whether a path is neither above nor below another file.
    fn has_room_for(&self, path: &str) -> bool {
        let directory = [path, "/"].concat();
        let conflicts = |paths: &BTreeSet<&str>| {
            let mut following =
                paths.range::<str, _>((Bound::Included(&*directory), Bound::Unbounded));
            parents_of(path).any(|parent| paths.contains(parent))
                || following.next().is_some_and(|next| next.starts_with(&directory))
        };
        path.matches('/').count() <= TARGET_DEPTH_MAX
            && !conflicts(&self.paths)
            && !conflicts(&self.reserved)
    }
}

/// Returns the forms of the versions that a followed secret delivers, which include a canary's.
pub(super) fn delivered_forms(secret: &Secret) -> impl Iterator<Item = &Form> {
    let numbers = [secret.current()].into_iter().chain(secret.canary_version());
    numbers.filter_map(|number| Some(&secret.version(number)?.form))
}

fn parents_of(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').filter_map(|(index, _)| path.get(..index))
}

/// Returns the reason that a value of this form cannot be a variable, if there is one.
fn unfit_reason(form: &Form, needs_word: bool) -> Option<Omission> {
    if form.is_object() {
        Some(Omission::Fields)
    } else if !form.is_text() {
        Some(Omission::Value)
    } else {
        (needs_word && !form.is_word()).then_some(Omission::Stage)
    }
}

/// Returns the grant that delivers a folder's secret as a file.
fn followed_grant(secret: &Secret, target: Target) -> Grant {
    Grant {
        class: Class::Secret,
        object: secret.id,
        version: VersionRef::Label(VersionLabel::current()),
        name: secret.name.clone(),
        target,
        uid: None,
        gid: None,
        mode: PUBLIC_MODE,
        purpose: Purpose::Followed,
        variable: None,
        field: None,
        is_delivery_only: false,
    }
}
