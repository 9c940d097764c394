//! Handles volume requests, and refuses the changes that would break a volume.
//!
//! A change is first applied to a copy of the state, in which the templates are then rendered. Two
//! concurrent changes can still conflict, so a node keeps its files if it cannot render new ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use coffer_core::access::{Kind, Permissions, RefusalKind, Verb};
use coffer_core::environment::parse_value;
use coffer_core::id::{NodeId, ServiceId, TaskId};
use coffer_core::limits::{CONFIG_BYTES_END, SECRET_BYTES_END};
use coffer_core::name::Target;
use coffer_core::node::Node;
use coffer_core::secret::{VersionLabel, VersionRef, fields};
use coffer_core::service::task::TaskMetadata;
use coffer_core::service::volume::VolumeSpec;
use coffer_core::service::{Attribute, Grant, Service, ServiceSpec, TaskSpec};
use coffer_core::state::State;
use coffer_core::state::command::{
    Action, Command, NodeAction, Outcome, Refusal, SecretAction, ServiceAction, UpdateService,
};
use coffer_core::template::{Fault, Template, TemplateData, TemplateLookup, WorkBudget};
use coffer_core::{consul_kv, kv};
use coffer_memory::Guarded;
use coffer_os::entropy;
use coffer_os::simulation::blocking_or_never;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::{CallError, Changed, Manager, RequestContext};

/// The number of a volume's nodes for which its templates are rendered.
const NODES_CHECKED_MAX: usize = 4;
/// After this time a change goes ahead unchecked, so that slow templates cannot hold up a rotation.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// A decrypted file of a volume, before rendering.
struct Input {
    grant: Grant,
    version: u32,
    is_template: bool,
    content: Guarded,
}

/// A template that cannot be rendered.
struct RenderFailure {
    grant: Grant,
    version: u32,
    reason: String,
    /// The file that the template asked for, if it is missing and its name is not computed.
    missing_file: Option<String>,
}

impl Manager {
    pub async fn create_volume(
        &self,
        context: RequestContext,
        spec: VolumeSpec,
    ) -> Result<Changed, CallError> {
        self.create_service(context, spec.into()).await
    }

    /// Replaces a volume's spec, provided that it still has the expected version index.
    pub async fn update_volume(
        &self,
        context: RequestContext,
        id: ServiceId,
        expected: Option<u64>,
        spec: VolumeSpec,
    ) -> Result<Changed, CallError> {
        let spec = Box::new(ServiceSpec::from(spec).checked()?);
        let action = ServiceAction::Update(UpdateService { id, expected, spec });
        self.change(context, vec![id.object()], Action::Service(action)).await
    }

    pub async fn evict_volume(
        &self,
        context: RequestContext,
        id: ServiceId,
        node: NodeId,
    ) -> Result<Changed, CallError> {
        self.change(context, vec![id.object()], Action::Service(ServiceAction::Evict(id, node)))
            .await
    }

    /// Lets a volume's restarts go on without the holders that are failing.
    pub async fn skip_failing(
        &self,
        context: RequestContext,
        id: ServiceId,
    ) -> Result<Changed, CallError> {
        self.change(context, vec![id.object()], Action::Service(ServiceAction::SkipFailing(id)))
            .await
    }

    /// Ends the attempts to start a volume's stopped holders with this name.
    pub async fn leave_stopped(
        &self,
        context: RequestContext,
        id: ServiceId,
        name: String,
    ) -> Result<Changed, CallError> {
        let action = Action::Service(ServiceAction::LeaveStopped(id, name));
        self.change(context, vec![id.object()], action).await
    }

    /// Removes a volume, which must be forced if it is in use.
    pub async fn remove_volume(
        &self,
        context: RequestContext,
        volume: &Service,
    ) -> Result<Changed, CallError> {
        let action = Action::Service(ServiceAction::Remove(volume.id));
        if !context.is_forced {
            self.check_permission(&context, &action).await?;
            self.consensus.with_state(|state| state.require_unused(volume))?;
        }
        self.change(context, vec![volume.id.object()], action).await
    }

    /// Refuses to take a value from a Compose app's containers, unless that is forced.
    pub(super) fn protect_placeholders(
        &self,
        context: &RequestContext,
        action: &Action,
    ) -> Result<(), Refusal> {
        if context.is_forced || context.actor.is_none() {
            return Ok(());
        }
        self.consensus.with_state(|state| state.protect_placeholders(action))
    }

    /// Returns whether `protect_volumes` could refuse an action. It never refuses a rollback or a
    /// scheduled rotation.
    pub(super) fn may_affect_volumes(&self, action: &Action) -> bool {
        match action {
            Action::Service(
                ServiceAction::Create(_, spec) | ServiceAction::Update(UpdateService { spec, .. }),
            ) => spec.is_volume(),
            Action::Node(NodeAction::Update(update)) => {
                update.labels.is_some()
                    && self.consensus.with_state(|state| state.volume_report(update.id).is_some())
            }
            Action::Secret(
                SecretAction::Rotate(..)
                | SecretAction::Activate(..)
                | SecretAction::Batch(_)
                | SecretAction::Kv(kv::KvAction::Put(_))
                | SecretAction::Consul(consul_kv::KeyAction::Put(_)),
            ) => self.consensus.with_state(|state| !volumes_to_render(state, action).is_empty()),
            _ => false,
        }
    }

    /// Returns the state that an action would produce.
    pub(super) async fn simulate(
        &self,
        before: &State,
        context: &RequestContext,
        action: Action,
    ) -> Result<State, Refusal> {
        let mut after = before.clone();
        let times = self.times();
        let actor = context.actor.clone();
        let command =
            Command { at: times.stamp, era: times.era, request: context.request, actor, action };
        blocking_or_never(move || match after.apply(after.index() + 1, command).outcome {
            Outcome::Refused(refusal) => Err(refusal),
            _ => Ok(after),
        })
        .await
    }

    /// Refuses an action that would break one of a volume's templates or variables.
    pub(super) async fn protect_volumes(
        &self,
        context: &RequestContext,
        action: &Action,
    ) -> Result<(), CallError> {
        let before = self.read().await?.state;
        // Let an action that fails here go on: its proposal is refused for the same reason, and
        // that refusal is audited.
        let Ok(after) = self.simulate(&before, context, action.clone()).await else {
            return Ok(());
        };

        let permissions = self.permissions(&before, context);
        // A forced change to a secret skips all checks. Any other forced change skips only the
        // check for displacement, and must still leave the templates working.
        let changes_secret = matches!(action, Action::Secret(_));
        if changes_secret && context.is_forced {
            return Ok(());
        }
        if !changes_secret && !context.is_forced {
            before.refuse_displacement(&after, &permissions)?;
        }

        // Whether a template fails can depend on a secret's value, so a refusal counts as a guess
        // at that value.
        let guess = self.charge_guess(context, &permissions)?;
        let check = self.find_broken_volume(&before, &after, action, &permissions);
        let broken = timeout(CHECK_TIMEOUT, check).await.unwrap_or_else(|_| {
            tracing::warn!("accepting a change whose templates took too long to check");
            Ok(None)
        });
        let Some((volume, failure)) = broken? else {
            guess.refund();
            return Ok(());
        };

        // Audit every secret that the refusal could reveal something about.
        if let Some(audited) = &context.audited {
            let inputs = volume.spec.task.grants.iter().filter(|grant| grant.class.is_secret());
            audited.objects.lock().extend(inputs.map(|grant| grant.object));
        }

        let mut text = failure.describe(volume, &permissions) + ". Nothing was changed";
        if changes_secret {
            text.push_str(". With --force, the volume keeps its present files");
        }
        Err(RefusalKind::Invalid.with_message(text).into())
    }

    /// Finds a template that an action breaks. In a volume that the caller may not change, only the
    /// templates that the action itself changes count.
    async fn find_broken_volume<'a>(
        &self,
        before: &State,
        after: &'a State,
        action: &Action,
        permissions: &Permissions,
    ) -> Result<Option<(&'a Service, RenderFailure)>, CallError> {
        // The templates that the action itself changes.
        let mut templates = action.objects();
        templates.retain(|id| after.any_value(*id).is_some_and(|object| object.is_template));

        // Look in both states, because a secret that leaves a followed folder is linked to its
        // volume only in the earlier one.
        let mut volumes = volumes_to_render(before, action);
        volumes.extend(volumes_to_render(after, action));

        for volume in volumes.keys().filter_map(|id| after.services().get(id.object())) {
            let may_change = permissions.may(Verb::Write, Kind::Service, volume.spec.name.as_str());
            if !may_change && templates.is_empty() {
                continue;
            }

            let mut failures = self.render_volume(after, volume).await?;
            failures.retain(|failure| may_change || templates.contains(&failure.grant.object));

            // A template that is already broken must not block other changes.
            if !failures.is_empty()
                && let Some(previous) = before.services().get(volume.id.object())
            {
                let old_failures = self.render_volume(before, previous).await?;
                failures.retain(|new| !old_failures.iter().any(|old| old.has_same_input(new)));
            }
            if let Some(failure) = failures.into_iter().next() {
                return Ok(Some((volume, failure)));
            }
        }
        Ok(None)
    }

    /// Renders a volume's templates and checks its variables, and returns the failures.
    async fn render_volume(
        &self,
        state: &State,
        volume: &Service,
    ) -> Result<Vec<RenderFailure>, CallError> {
        // Limits the checks to one core, and to the memory of one volume.
        static RENDER_PERMITS: Semaphore = Semaphore::const_new(1);
        let permit = RENDER_PERMITS.acquire().await;

        let grants = volume.spec.task.grants.iter();
        let inputs = grants.filter_map(|grant| self.open_input(state, grant).transpose());
        let inputs = inputs.collect::<Result<Vec<_>, _>>()?;

        // A template can depend on the node, so try a few of the volume's nodes, or else this one.
        let placed = state.nodes().filter(|node| volume.spec.admits(node));
        let mut nodes: Vec<_> = placed.take(NODES_CHECKED_MAX).cloned().collect();
        if nodes.is_empty() {
            nodes.extend(state.node(self.node_id()).cloned());
        }

        // Slot 0 is what the tasks of a global service have.
        let facts = TaskMetadata {
            service: volume.id,
            service_name: volume.spec.name.to_string(),
            labels: volume.spec.labels.clone(),
            slot: 0,
            team: String::new(),
        };
        let contents = Arc::clone(&volume.spec.task);

        Ok(blocking_or_never(move || {
            // The work continues if the caller times out, so it must hold the permit itself.
            let _permit = permit;
            find_failures(&inputs, &contents, &facts, &nodes)
        })
        .await)
    }

    /// Decrypts the version that a grant delivers, or the one that a canary is about to try.
    fn open_input(&self, state: &State, grant: &Grant) -> Result<Option<Input>, CallError> {
        let Some(object) = state.any_value(grant.object) else { return Ok(None) };
        let has_canary =
            object.canary > 0 && grant.version == VersionRef::Label(VersionLabel::current());
        let version = if has_canary { object.pending() } else { object.resolve(&grant.version) };
        let Some(version) = version.or_else(|| object.current_version()) else { return Ok(None) };

        let mut content = self.open_version(grant.class, grant.object, version)?;
        if let Some(field) = &grant.field {
            let mut fields = fields::split(content.expose())?.into_iter();
            let Some((_, value)) = fields.find(|(name, _)| name == field.as_str()) else {
                return Ok(None);
            };
            let copy = Guarded::filled(value.expose().len(), |buffer| {
                buffer.copy_from_slice(value.expose());
            });
            content = copy.map_err(super::ValueError::from)?;
        }

        let is_template = object.is_template;
        Ok(Some(Input { grant: grant.clone(), version: version.number, is_template, content }))
    }
}

/// Checks a volume's variables, and renders its templates for each of `nodes`.
fn find_failures(
    inputs: &[Input],
    contents: &TaskSpec,
    facts: &TaskMetadata,
    nodes: &[Arc<Node>],
) -> Vec<RenderFailure> {
    let mut failures: Vec<_> =
        inputs.iter().filter_map(|input| input.check_variables(contents)).collect();

    let task = TaskId::from_entropy(entropy::random());
    for node in nodes {
        let data = TemplateData {
            task,
            facts,
            node_id: node.id.as_str(),
            hostname: &node.hostname,
            os: Attribute::Os.value_for(node),
            architecture: &node.machine.architecture,
        };
        let work = WorkBudget::default();
        let templates = inputs.iter().filter(|input| input.is_template);
        failures.extend(templates.filter_map(|template| template.render(inputs, &data, &work)));
    }
    failures
}

/// Returns whether a grant is a variable whose value can fail its volume. For a followed one,
/// `State::apply` can tell a bad value without decrypting it, and holds it back.
fn is_checked_variable(contents: &TaskSpec, grant: &Grant) -> bool {
    grant.variable.is_some() && !grant.is_followed() || contents.takes_fields_of(grant)
}

/// Returns the volumes with templates or checked variables whose files an action changes.
fn volumes_to_render<'a>(state: &'a State, action: &Action) -> BTreeMap<ServiceId, &'a Service> {
    let objects = action.objects();
    let changed: Vec<&Service> = match action {
        Action::Secret(_) => objects.iter().flat_map(|id| state.readers_of(*id)).collect(),
        _ => objects.iter().filter_map(|id| Some(state.services().get(*id)?.as_ref())).collect(),
    };
    let can_fail = |contents: &TaskSpec, grant: &Grant| {
        is_checked_variable(contents, grant)
            || state.any_value(grant.object).is_some_and(|object| object.is_template)
    };
    let mut volumes: BTreeMap<_, _> =
        changed.into_iter().map(|volume| (volume.id, volume)).collect();
    volumes.retain(|_, volume| {
        let contents = &volume.spec.task;
        volume.spec.is_volume() && contents.grants.iter().any(|grant| can_fail(contents, grant))
    });
    volumes
}

impl Input {
    /// Checks that the value fits into the variable that it sets, or its fields into theirs.
    fn check_variables(&self, contents: &TaskSpec) -> Option<RenderFailure> {
        let value = self.content.expose();
        let reason = if contents.takes_fields_of(&self.grant) {
            contents.field_variables(&self.grant, value).err()?.to_string()
        } else if !self.is_template && is_checked_variable(contents, &self.grant) {
            parse_value(value).err()?.to_string()
        } else {
            return None;
        };
        Some(self.failure(reason))
    }

    /// Renders this template, and returns why that failed, or `None` if it succeeded. The rendered
    /// text is discarded, and wiped when it is freed.
    fn render(
        &self,
        inputs: &[Self],
        data: &TemplateData<'_>,
        work: &WorkBudget,
    ) -> Option<RenderFailure> {
        let text = self.content.expose();
        // Remember the last name that was looked up, because an error does not contain it.
        let mut last_name = String::new();
        let mut look_up = |lookup: TemplateLookup, name: &str| {
            name.clone_into(&mut last_name);
            let is_match = |input: &&Self| {
                lookup == TemplateLookup::Value(input.grant.class)
                    && input.grant.target.as_str() == name
            };
            inputs.iter().find(is_match).map(|input| input.content.expose().to_vec())
        };

        let rendered = Template::parse_within(text, work)
            .and_then(|template| template.render(data, Some(&mut look_up), work));

        let limit = if self.grant.class.is_secret() { SECRET_BYTES_END } else { CONFIG_BYTES_END };
        let error = match rendered {
            Ok(bytes) if bytes.len() < limit => return None,
            Ok(_) => {
                let reason = format!("its result must be smaller than {limit} bytes");
                return Some(self.failure(reason));
            }
            Err(error) => error,
        };

        // Quote a missing file's name only if the template spells it out. A computed name could be
        // a secret's value.
        let mut failure = self.failure(format!("line {}: {}", error.line, error.fault));
        let literal = format!("\"{last_name}\"");
        if matches!(error.fault, Fault::Target(_))
            && Target::parse(&last_name).is_ok()
            && text.windows(literal.len()).any(|window| window == literal.as_bytes())
        {
            failure.missing_file = Some(literal);
        }
        Some(failure)
    }

    fn failure(&self, reason: String) -> RenderFailure {
        let grant = self.grant.clone();
        RenderFailure { grant, version: self.version, reason, missing_file: None }
    }
}

impl RenderFailure {
    fn has_same_input(&self, other: &Self) -> bool {
        self.grant == other.grant && self.version == other.version
    }

    fn describe(&self, volume: &Service, permissions: &Permissions) -> String {
        let Grant { class, name, .. } = &self.grant;
        let volume = &volume.spec.name;
        if !permissions.may(Verb::See, *class, name.as_str()) {
            return format!("a template of volume {volume} cannot be rendered");
        }
        let may_read = permissions.may(Verb::Read, *class, name.as_str());
        let file = if may_read { self.missing_file.as_ref() } else { None };
        let file = file.map_or_default(|file| format!(": {file}"));
        if let Some(variable) = &self.grant.variable {
            return format!(
                "volume {volume} cannot set {variable} from {class} {name}: {}{file}",
                self.reason
            );
        }
        format!("volume {volume} cannot render {class} {name}: {}{file}", self.reason)
    }
}
