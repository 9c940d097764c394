//! Services. A service defines a command or image, how many tasks run it, and which secrets those
//! tasks are granted.

pub mod assignment;
pub mod container_name;
pub mod holder;
pub mod task;
pub mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{Approver, IdentityName, Names};
use crate::catalog::labels::{self as catalog_labels, CatalogLabelError};
use crate::environment::{FIELDS_DIR, FOLDERS_MAX, INDEX_FILE};
use crate::id::ServiceId;
use crate::labels::Labels;
use crate::limits::{
    COMMAND_BYTES_MAX, GRANTS_MAX, REPLICAS_MAX, SERVICE_ENTRIES_MAX, SERVICE_TIME_NS_MAX,
};
use crate::name::{Folded, Named, SecretName, ServiceName};
use crate::node::Node;
use crate::number::saturate;
use crate::secret::{Class, Meta};
use crate::service::task::Claim;
use crate::template::{Template, TemplateError};
use crate::workload::Owner;

mod certificate;
mod change;
mod container;
mod health;
mod image;
mod log_driver;
mod mode;
mod network;
mod placement;
mod restart;
mod signal;
mod start;
mod target;
mod task_spec;
mod unnamed;
mod update;
mod variable;
mod word;

pub use certificate::{
    CERTIFICATES_MAX, CertificateAddress, CertificateGrant, CertificateGrantError, Per,
};
pub use change::{
    ChangeError, describe_root_only_change, refuse_job_to_service, refuse_stale_pins,
};
pub use coffer_pki::workload::{KeyType, Usage};
pub use container::{
    ContainerError, ContainerOptions, DnsConfig, Limits, Mount, Network, Port, Privileges,
    Protocol, Reserved, Source, Ulimit, Volume,
};
pub use health::{Checks, Health, Verdict};
pub use image::{Image, ImageError, ImageRef, ImageUser};
pub use log_driver::LogDriver;
pub use mode::Mode;
pub use network::{ACROSS_NODES, Attachment, NETWORK_LABEL, NetworkError};
pub use placement::{Attribute, Constraint, Placement, PlacementError, Platform, Preference};
pub use restart::{RestartCondition, RestartPolicy};
pub use signal::{Signal, SignalError};
pub use start::LaunchSettings;
pub use target::TargetPathError;
pub(crate) use task_spec::PUBLIC_MODE;
pub use task_spec::{
    Delivery, Follow, Grant, GrantError, Hostname, Purpose, REGISTRY_AUTH_OF, RawFileOptions,
    RunAs, SecretUpdate, Stop, TaskSpec, TaskSpecError, Workdir,
};
pub use unnamed::random_service_name;
pub use update::{Cause, FailureAction, Order, PERMILLE, Progress, Update, UpdateRules};
pub use variable::VariableError;
pub use word::Keyword;

/// The user's desired configuration for a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceSpec {
    pub name: ServiceName,
    pub labels: Labels,
    pub task: Arc<TaskSpec>,
    pub replicas: u64,
    pub mode: Mode,
    /// The number of tasks that a replicated job runs at once, or 0 for no limit.
    pub max_concurrent: u64,
    pub placement: Placement,
    pub restart: RestartPolicy,
    pub update: UpdateRules,
    pub rollback: UpdateRules,
}

/// The reason that a service spec is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error(
        "a service needs an image, or a command: coffer service create --name NAME -- COMMAND [ARG...]"
    )]
    CommandMissing,
    #[error("{name} must be a file in the volume: use a relative target")]
    NotAFile { name: SecretName },
    #[error("{name} is granted with env=, but the volume is not meant for variables: add --env")]
    NoVariables { name: SecretName },
    #[error(
        "this volume fills in a Compose app's placeholders and shows no files, so it can only follow one folder: create another volume for files or variables"
    )]
    Placeholders,
    #[error("the targets {INDEX_FILE} and {FIELDS_DIR} are reserved for a volume's variables")]
    ReservedTarget,
    #[error("too many folders: the limit is {FOLDERS_MAX}")]
    FoldersTooMany,
    #[error("the volume would contain {path} twice: change one of the targets")]
    PathTwice { path: String },
    #[error(transparent)]
    Place(#[from] TargetPathError),
    #[error(
        "--isolation strict only applies to commands, because a container's user is determined by its image"
    )]
    StrictImage,
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(
        "cannot use {name} as registry credentials: they must be a secret, and the service must run an image"
    )]
    Registry { name: SecretName },
    #[error("{count} registry credentials were given, but only one is allowed")]
    Registries { count: usize },
    #[error(
        "cannot create a link to {class} {name} in a read-only container: use a target in /run/{class}s"
    )]
    LinkIntoReadOnly { class: Class, name: SecretName },
    #[error(
        "{path} is inside or above a mount, so a link to {class} {name} would replace its contents: use a target in /run/{class}s"
    )]
    LinkIntoMount { class: Class, name: SecretName, path: String },
    #[error(
        "invalid target {path} for {class} {name}: /run/secrets is reserved for secrets and /run/configs for configs, and both must be written exactly that way"
    )]
    LinkAmongFiles { class: Class, name: SecretName, path: String },
    #[error(
        "command and environment are too large: {bytes} bytes, the limit is {COMMAND_BYTES_MAX}"
    )]
    CommandTooLong { bytes: usize },
    #[error("too many {what}: {count}, the limit is {SERVICE_ENTRIES_MAX}")]
    EntriesTooMany { what: &'static str, count: usize },
    #[error("command and environment must not contain NUL")]
    Nul,
    #[error("environment entry {position} is not of the form KEY=value")]
    Env { position: usize },
    #[error("too many secrets and configs: {count}, the limit is {GRANTS_MAX}")]
    GrantsTooMany { count: usize },
    #[error("too many replicas: {requested}, the limit is {REPLICAS_MAX}")]
    ReplicasTooMany { requested: u64 },
    #[error("{what} is too long: {secs} s, the limit is {} s", SERVICE_TIME_NS_MAX / 1_000_000_000)]
    TimeTooLong { what: &'static str, secs: u64 },
    #[error("a health check needs a command: --health-cmd COMMAND")]
    HealthTest,
    #[error("health check durations must be at least 1 ms, and retries must be at least 1")]
    HealthTimes,
    #[error("the maximum failure ratio must be a number from 0 to 1")]
    FailureRatio,
    #[error(
        "these options need an image: a command can have --limit-memory, --limit-cpu and --limit-pids, but no entry point, mounts, networks, ports, reservations, ulimits or capabilities"
    )]
    ForImages,
    #[error(
        "update and rollback options do not apply to jobs: every update reruns the job from the start"
    )]
    JobRollout,
    #[error("--max-concurrent requires --mode replicated-job")]
    NoReplicatedJob,
    #[error("resource limits for an image must be set in its container options")]
    ForCommands,
    #[error(
        "a command listens directly on its node's ports, so --publish and --cap-add do not apply; to allow ports from 80 up, run this on its nodes: sysctl -w net.ipv4.ip_unprivileged_port_start=80"
    )]
    NodePorts,
    #[error(transparent)]
    Grant(#[from] GrantError),
    #[error(transparent)]
    Certificate(#[from] CertificateGrantError),
    #[error(transparent)]
    Task(#[from] TaskSpecError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Signal(#[from] SignalError),
    #[error(transparent)]
    Template(#[from] TemplateError),
    #[error(transparent)]
    Variable(#[from] VariableError),
    #[error(transparent)]
    CatalogLabel(#[from] CatalogLabelError),
}

impl ServiceSpec {
    /// Creates a spec with one replica and Swarm's defaults for everything else.
    pub fn of(name: ServiceName, task: TaskSpec) -> Self {
        Self {
            name,
            labels: Labels::default(),
            task: Arc::new(task),
            replicas: 1,
            mode: Mode::Replicated,
            max_concurrent: 0,
            placement: Placement::default(),
            restart: RestartPolicy::default(),
            update: UpdateRules::default(),
            rollback: UpdateRules::default(),
        }
    }

    /// Checks that the spec is consistent and within limits, and returns it.
    pub fn checked(self) -> Result<Self, SpecError> {
        // Only the errors matter here. The labels are parsed again where they are used.
        catalog_labels::port(&self.labels)?;
        catalog_labels::drain_ns(&self.labels)?;
        self.validate_counts()?;

        let has_command = self.task.command.first().is_some_and(|program| !program.is_empty());
        if !self.is_volume() && self.task.image.is_none() && !has_command {
            return Err(SpecError::CommandMissing);
        }
        if self.task.environment.folders.len() > FOLDERS_MAX {
            return Err(SpecError::FoldersTooMany);
        }

        self.task.validate_variables(self.is_volume())?;
        self.task.validate()?;
        self.validate_certificates()?;
        if self.is_volume() {
            self.validate_volume()?;
        }
        self.validate_durations()?;

        if self.replicas > REPLICAS_MAX {
            return Err(SpecError::ReplicasTooMany { requested: self.replicas });
        }
        if [self.update, self.rollback].iter().any(|rules| rules.failures_permille > PERMILLE) {
            return Err(SpecError::FailureRatio);
        }
        // A job has no rolling updates, so it must leave their rules unset.
        if self.is_job() && [self.update, self.rollback] != [UpdateRules::default(); 2] {
            return Err(SpecError::JobRollout);
        }
        if self.max_concurrent > 0 && self.mode != Mode::ReplicatedJob {
            return Err(SpecError::NoReplicatedJob);
        }

        Ok(self)
    }

    /// Returns whether the service runs one task on every eligible node.
    pub fn is_global(&self) -> bool {
        self.mode.is_global()
    }

    /// Returns whether the service's tasks run to completion.
    pub fn is_job(&self) -> bool {
        self.mode.is_job()
    }

    /// Returns the number of tasks that a replicated job runs at once.
    pub fn concurrency(&self) -> u64 {
        if self.max_concurrent == 0 { self.replicas } else { self.max_concurrent }
    }

    /// Returns the effective restart policy. A job's completed tasks are never restarted.
    pub fn restart_rules(&self) -> RestartPolicy {
        let always_restarts = self.restart.condition == RestartCondition::Always;
        if self.is_job() && always_restarts {
            RestartPolicy { condition: RestartCondition::OnFailure, ..self.restart }
        } else {
            self.restart
        }
    }

    /// Estimates the spec's memory usage.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = size_of::<Self>().saturating_add(self.placement.memory_bytes());
        let bytes = saturate::<u64>(bytes);
        bytes.saturating_add(self.labels.memory_bytes()).saturating_add(self.task.memory_bytes())
    }

    /// Returns whether a node can run the service's tasks, given the placement rules and the node's
    /// capabilities.
    pub fn admits(&self, node: &Node) -> bool {
        self.placement.admits(node) && self.trusts(node) && self.has_runner_on(node)
    }

    /// Returns whether a node may receive the service's secrets. A node is not trusted with them if
    /// the placement constraints depend on attributes that it reported itself and that no operator
    /// has confirmed.
    pub fn trusts(&self, node: &Node) -> bool {
        !self.task.reads_secrets() || self.placement.is_confirmed_for(node)
    }

    /// Returns whether a node can run this kind of task. Commands run on any Coffer node that is
    /// not dedicated, and images need a container engine. A stock engine can only deliver secrets as
    /// in-memory files, and cannot renew certificates.
    pub fn has_runner_on(&self, node: &Node) -> bool {
        match (&self.task.image, &node.engine) {
            _ if node.machine.is_dedicated => false,
            (None, engine) => engine.is_none(),
            (Some(_), None) => node.machine.runs_images,
            (Some(_), Some(_)) => {
                self.task.delivery != Delivery::Strict && self.task.certificates.is_empty()
            }
        }
    }

    fn validate_counts(&self) -> Result<(), SpecError> {
        let TaskSpec { command, image, env, environment, .. } = &*self.task;
        let counts = [
            ("arguments", command.len()),
            ("entry point arguments", image.as_ref().map_or(0, |image| image.entrypoint.len())),
            ("environment entries", env.len()),
            ("allowed variables", environment.allowed.len()),
            ("fixed names", environment.fixed_names.len()),
            ("fixed fields", environment.field_entries()),
            ("labels", self.labels.as_map().len()),
        ];

        match counts.into_iter().find(|(_, count)| *count > SERVICE_ENTRIES_MAX) {
            Some((what, count)) => Err(SpecError::EntriesTooMany { what, count }),
            None => Ok(()),
        }
    }

    /// Checks that no duration exceeds the limit.
    fn validate_durations(&self) -> Result<(), SpecError> {
        let mut durations = vec![
            ("the stop grace period", self.task.stop.grace_ns),
            ("the restart delay", self.restart.delay_ns),
            ("the restart window", self.restart.window_ns),
            ("the update delay", self.update.delay_ns),
            ("the update monitor period", self.update.monitor_ns),
            ("the rollback delay", self.rollback.delay_ns),
            ("the rollback monitor period", self.rollback.monitor_ns),
        ];
        if let Some(health) = &self.task.health {
            durations.push(("the health check interval", health.interval_ns));
            durations.push(("the health check timeout", health.timeout_ns));
            durations.push(("the health check start period", health.start_period_ns));
            durations.push(("the health check start interval", health.start_interval_ns));
        }

        match durations.into_iter().find(|(_, ns)| *ns > SERVICE_TIME_NS_MAX) {
            Some((what, ns)) => Err(SpecError::TimeTooLong { what, secs: ns / 1_000_000_000 }),
            None => Ok(()),
        }
    }
}

impl TaskSpec {
    /// Returns the named networks that the containers join.
    pub fn networks(&self) -> &[Attachment] {
        self.image.as_ref().map_or(&[], |image| &image.options.networks)
    }

    /// Returns whether the containers have a terminal, which merges their output into one stream.
    pub fn has_tty(&self) -> bool {
        self.image.as_ref().is_some_and(|image| image.options.has_tty)
    }

    /// Returns whether the tasks are granted any secret, including a certificate's key.
    pub fn reads_secrets(&self) -> bool {
        self.grants.iter().any(|grant| grant.class.is_secret()) || !self.certificates.is_empty()
    }

    /// Returns the spec's strings that can be large enough to affect its size.
    fn strings(&self) -> impl Iterator<Item = &String> {
        let test = self.health.iter().flat_map(|health| &health.test);
        let image = self.image.iter();
        let image = image.flat_map(|image| image.entrypoint.iter().chain(image.options.strings()));
        let exec = self.certificates.iter().flat_map(|grant| &grant.exec);
        self.command.iter().chain(&self.env).chain(test).chain(image).chain(exec)
    }

    /// Estimates the spec's memory usage.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.strings().map(|word| word.len().saturating_add(size_of::<String>()));
        let bytes = bytes.chain([self.environment.memory_bytes()]);
        let bytes = bytes.fold(size_of::<Self>(), usize::saturating_add);
        let grants = self.grants.iter().map(Grant::memory_bytes);
        let grants = grants.chain(self.certificates.iter().map(CertificateGrant::memory_bytes));
        grants.fold(saturate::<u64>(bytes), u64::saturating_add)
    }

    /// Checks everything that does not depend on the service's mode.
    fn validate(&self) -> Result<(), SpecError> {
        if self.image.is_some() && self.delivery == Delivery::Strict {
            return Err(SpecError::StrictImage);
        }

        let bytes = self.strings().map(String::len).fold(0_usize, usize::saturating_add);
        if bytes > COMMAND_BYTES_MAX {
            return Err(SpecError::CommandTooLong { bytes });
        }
        if self.strings().any(|string| string.contains('\0')) {
            return Err(SpecError::Nul);
        }

        // An entry may hold a secret, so the error gives its position instead of quoting it.
        let malformed = self.env.iter().position(|entry| matches!(entry.find('='), None | Some(0)));
        if let Some(index) = malformed {
            return Err(SpecError::Env { position: index.saturating_add(1) });
        }

        // Templates are only checked here, so the parsed form is not kept.
        for (_, value) in self.env.iter().filter_map(|entry| entry.split_once('=')) {
            if value.contains("{{") {
                Template::parse(value.as_bytes())?;
            }
        }

        if self.grants.len() > GRANTS_MAX {
            return Err(SpecError::GrantsTooMany { count: self.grants.len() });
        }
        self.grants.iter().try_for_each(Grant::validate)?;

        self.health.as_ref().map_or(Ok(()), Health::validate)?;

        // A command's limits follow the same rules as a container's.
        ContainerOptions::from_limits(self.limits).validate()?;
        if let Some(image) = &self.image {
            // A container's limits belong in its options.
            if self.limits != Limits::default() {
                return Err(SpecError::ForCommands);
            }
            image.options.validate()?;
            self.validate_links(&image.options)?;
        }

        self.validate_registries()?;
        Ok(self.validate_targets()?)
    }

    /// Rejects symlinks to secrets and configs that the engine cannot create safely. It cannot
    /// create a link in a read-only container, and a link inside a mount would modify files that
    /// belong to the host or to other containers.
    pub fn validate_links(&self, options: &ContainerOptions) -> Result<(), SpecError> {
        for grant in self.files() {
            let Some(path) = grant.link() else { continue };
            let class = grant.class;
            let name = grant.name.clone();
            if container::is_reserved(&path) {
                return Err(SpecError::LinkAmongFiles { class, name, path });
            }
            if options.is_read_only {
                return Err(SpecError::LinkIntoReadOnly { class, name });
            }
            if options.is_mounted_over(&path) || options.is_mounted_below(&path) {
                return Err(SpecError::LinkIntoMount { class, name, path });
            }
        }
        Ok(())
    }

    fn validate_registries(&self) -> Result<(), SpecError> {
        let credentials = || self.grants.iter().filter(|grant| !grant.is_file());
        let is_unfit = |grant: &&Grant| self.image.is_none() || !grant.class.is_secret();
        if let Some(grant) = credentials().find(is_unfit) {
            return Err(SpecError::Registry { name: grant.name.clone() });
        }
        match credentials().count() {
            count @ 2.. => Err(SpecError::Registries { count }),
            _ => Ok(()),
        }
    }

    /// Returns the ports and resources that each task reserves, if any.
    pub(crate) fn claim(&self) -> Option<Claim> {
        let options = &self.image.as_ref()?.options;
        let ports = options.ports.iter().filter(|port| port.published > 0).copied().collect();
        let claim = Claim { reserved: options.reserved, ports };
        (claim.reserved != Reserved::default() || !claim.ports.is_empty()).then_some(claim)
    }

    /// Returns the grants that are delivered to tasks as files.
    fn files(&self) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(|grant| grant.is_file())
    }
}

/// A service as stored in the cluster state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// The log index that introduced the current task spec, or 0 if it has never changed. Each run
    /// of a job has its own index.
    pub spec_index: u64,
    /// Earlier task specs by log index. A spec is kept while tasks still use it or a rollback could
    /// restore it.
    pub earlier_specs: BTreeMap<u64, Arc<TaskSpec>>,
    /// The spec that a rollback restores.
    pub previous: Option<Arc<ServiceSpec>>,
    /// The most recent rolling update.
    pub update: Option<Update>,
    /// The caller who made the last change, or `None` if it was root. An automatic rollback is
    /// checked against this caller's permissions.
    pub changed_by: Option<Approver>,
    /// The callers other than root who created or changed it, with their sponsors, oldest first. A
    /// later change by someone else need not undo theirs.
    pub authors: Vec<IdentityName>,
    /// The caller who approved its folders, or `None` if it was root.
    pub approver: Option<Approver>,
    /// Whether something in its folders was left out when they were last read. It is recorded so
    /// that checking the cluster's health does not have to read every folder again.
    pub is_incomplete: bool,
    /// The team that the service belongs to. This is the broadest name pattern, other than `*`,
    /// among the bindings that covered the service when it last changed.
    pub team: Option<Names>,
}

impl Service {
    /// Estimates the service's memory usage, including its earlier specs.
    pub fn memory_bytes(&self) -> u64 {
        let specs = [&self.spec].into_iter().chain(self.previous.as_deref());
        let earlier_specs = self.earlier_specs.values().map(|task| task.memory_bytes());
        specs.map(ServiceSpec::memory_bytes).chain(earlier_specs).fold(0, u64::saturating_add)
    }

    /// Returns the name under which its certificates are recorded.
    pub(crate) fn certificate_holder(&self) -> String {
        format!("service {}", self.spec.name.as_str().to_ascii_lowercase())
    }

    /// Returns the quota for its certificates: that of its team, or else of its first author.
    pub(crate) fn certificate_owner(&self) -> String {
        match (&self.team, self.authors.first()) {
            (Some(team), _) => Owner::Team(team.as_str()).to_string(),
            (None, Some(author)) => Owner::User(author.as_str()).to_string(),
            (None, None) => String::new(),
        }
    }

    /// Creates a service with no history.
    pub fn first(id: ServiceId, meta: Meta, spec: ServiceSpec) -> Self {
        Self {
            id,
            meta,
            spec,
            spec_index: 0,
            earlier_specs: BTreeMap::new(),
            previous: None,
            update: None,
            changed_by: None,
            authors: Vec::new(),
            approver: None,
            is_incomplete: false,
            team: None,
        }
    }

    /// Returns the current or earlier task spec with this index.
    pub fn task_spec(&self, index: u64) -> Option<&Arc<TaskSpec>> {
        if index == self.spec_index {
            Some(&self.spec.task)
        } else {
            self.earlier_specs.get(&index)
        }
    }

    /// Returns the current task spec and all earlier ones.
    pub fn task_specs(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        std::iter::once(&self.spec.task).chain(self.earlier_specs.values())
    }
}

impl Named for Service {
    fn folded(&self) -> Folded {
        Folded::of(self.spec.name.as_str())
    }
}

#[cfg(test)]
pub(crate) mod tests;
