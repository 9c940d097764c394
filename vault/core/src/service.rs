//! A service: a command or an image, how often it runs, and which secrets its tasks were granted.

pub mod assignment;
pub mod task;
pub mod volume;

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::{Names, SubjectName};
use crate::id::ServiceId;
use crate::labels::Labels;
use crate::limits::{
    COMMAND_BYTES_MAX, GRANTS_MAX, REPLICAS_MAX, SERVICE_ENTRIES_MAX, SERVICE_TIME_NS_MAX,
};
use crate::name::{Folded, Named, SecretName, ServiceName};
use crate::node::Node;
use crate::secret::{Class, Meta};
use crate::service::task::Claim;
use crate::template::{Template, TemplateError};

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

pub use change::{ChangeError, needs_root, refuse_endless_job, refuse_stale_pins};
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
pub use start::Start;
pub use target::PlaceError;
pub use task_spec::{
    Delivery, Follow, GivenFile, Grant, GrantError, Hostname, Purpose, REGISTRY_AUTH_OF, RunAs,
    SecretUpdate, Stop, TaskSpec, TaskSpecError, Workdir,
};
pub use unnamed::name_for_unnamed;
pub use update::{Cause, FailureAction, Order, PERMILLE, Progress, Update, UpdateRules};
pub use variable::VariableError;
pub use word::Word;

/// What the user asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServiceSpec {
    pub name: ServiceName,
    pub labels: Labels,
    pub task: Arc<TaskSpec>,
    pub replicas: u64,
    pub mode: Mode,
    /// Of a replicated job: how many of its tasks run at once; 0 for all.
    pub max_concurrent: u64,
    pub placement: Placement,
    pub restart: RestartPolicy,
    pub update: UpdateRules,
    pub rollback: UpdateRules,
}

/// Why a specification is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SpecError {
    #[error(
        "a service needs an image, or a command: coffer service create --name NAME -- COMMAND [ARG...]"
    )]
    CommandMissing,
    #[error(transparent)]
    Place(#[from] PlaceError),
    #[error("--isolation strict is for commands: whom a container runs as, only its image knows")]
    StrictImage,
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(
        "credentials of a registry are for images, and for secrets: {name} is granted otherwise"
    )]
    Registry { name: SecretName },
    #[error("{count} credentials of a registry, and an image comes from one")]
    Registries { count: usize },
    #[error(
        "a container that cannot write to its own files takes no link to {class} {name}: give it a target in /run/{class}s"
    )]
    LinkIntoReadOnly { class: Class, name: SecretName },
    #[error(
        "{path} is inside or above a mount, and a link to {class} {name} would take the place of what is there: give it a target in /run/{class}s"
    )]
    LinkIntoMount { class: Class, name: SecretName, path: String },
    #[error(
        "{path} cannot be a place for {class} {name}: /run/secrets is for secrets and /run/configs for configs, each by just this path"
    )]
    LinkAmongFiles { class: Class, name: SecretName, path: String },
    #[error("command and environment have {bytes} bytes, at most {COMMAND_BYTES_MAX} are kept")]
    CommandTooLong { bytes: usize },
    #[error("{count} {what}, at most {SERVICE_ENTRIES_MAX} are taken")]
    EntriesTooMany { what: &'static str, count: usize },
    #[error("command and environment must not contain NUL")]
    Nul,
    #[error("environment entry {position} is not of the form KEY=value")]
    Env { position: usize },
    #[error("{count} secrets and configs granted, at most {GRANTS_MAX} are")]
    GrantsTooMany { count: usize },
    #[error("{asked} replicas asked for, at most {REPLICAS_MAX} are run")]
    ReplicasTooMany { asked: u64 },
    #[error("{what} is {secs} s, and {} s at most are taken", SERVICE_TIME_NS_MAX / 1_000_000_000)]
    TimeTooLong { what: &'static str, secs: u64 },
    #[error("a health check needs a command: --health-cmd COMMAND")]
    HealthTest,
    #[error("the times of a health check are 1 ms at least, and it fails once at least")]
    HealthTimes,
    #[error("the share of tasks that may fail is a number from 0 to 1")]
    Share,
    #[error(
        "these options need an image: a command can have --limit-memory, --limit-cpu and --limit-pids, but no entry point, mounts, networks, ports, reservations, ulimits or capabilities"
    )]
    ForImages,
    #[error(
        "a job has no rules for updates or rollbacks: each update runs it again from the start"
    )]
    JobRollout,
    #[error("--max-concurrent is for --mode replicated-job")]
    NoReplicatedJob,
    #[error("the limits of an image stand in its options")]
    ForCommands,
    #[error(
        "a command listens on the ports of its node, without --publish or --cap-add; to allow ports from 80 up, run this on its nodes: sysctl -w net.ipv4.ip_unprivileged_port_start=80"
    )]
    NodePorts,
    #[error(transparent)]
    Grant(#[from] GrantError),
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
}

impl ServiceSpec {
    /// One task, and Swarm's own rules for everything else.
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

    /// Takes a specification whose parts fit each other and the bounds.
    pub fn checked(self) -> Result<Self, SpecError> {
        let counts = [
            ("arguments", self.task.command.len()),
            ("words of the entry point", self.task.image.as_ref().map_or(0, Image::words)),
            ("environment entries", self.task.env.len()),
            ("labels", self.labels.as_map().len()),
        ];
        let most = counts.into_iter().find(|(_, count)| *count > SERVICE_ENTRIES_MAX);
        if let Some((what, count)) = most {
            return Err(SpecError::EntriesTooMany { what, count });
        }
        self.task.refuse_unfit()?;
        self.refuse_long_times()?;
        if self.replicas > REPLICAS_MAX {
            return Err(SpecError::ReplicasTooMany { asked: self.replicas });
        }
        if [self.update, self.rollback].iter().any(|rules| rules.failures_permille > PERMILLE) {
            return Err(SpecError::Share);
        }
        if self.is_job() && [self.update, self.rollback] != [UpdateRules::default(); 2] {
            return Err(SpecError::JobRollout);
        }
        if self.max_concurrent > 0 && self.mode != Mode::ReplicatedJob {
            return Err(SpecError::NoReplicatedJob);
        }
        Ok(self)
    }

    /// Whether it has one task on each node that fits.
    pub fn is_global(&self) -> bool {
        self.mode.is_global()
    }

    /// Whether its tasks run until they have completed.
    pub fn is_job(&self) -> bool {
        self.mode.is_job()
    }

    /// How many of a replicated job's tasks run at once.
    pub fn concurrency(&self) -> u64 {
        if self.max_concurrent == 0 { self.replicas } else { self.max_concurrent }
    }

    /// The rules that restarts go by: a job's task that completed is never restarted.
    pub fn restart_rules(&self) -> RestartPolicy {
        let is_endless = self.restart.condition == RestartCondition::Always;
        if self.is_job() && is_endless {
            RestartPolicy { condition: RestartCondition::OnFailure, ..self.restart }
        } else {
            self.restart
        }
    }

    /// About how much memory it takes.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = size_of::<Self>().saturating_add(self.placement.memory_bytes());
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        bytes.saturating_add(self.labels.memory_bytes()).saturating_add(self.task.memory_bytes())
    }

    /// Whether a node can run its tasks: by the service's rules, and by what its daemon has.
    pub fn admits(&self, node: &Node) -> bool {
        self.placement.admits(node) && self.trusts(node) && self.has_runner_on(node)
    }

    /// Whether a node may have its secrets: not one that fits by its own word alone.
    pub fn trusts(&self, node: &Node) -> bool {
        !self.task.reads_secrets() || self.placement.is_confirmed_of(node)
    }

    /// Commands run on every node of ours, images where there is an engine for them. A stock engine has files in
    /// memory for its tasks, and no others.
    pub fn has_runner_on(&self, node: &Node) -> bool {
        match (&self.task.image, &node.engine) {
            (None, engine) => engine.is_none(),
            (Some(_), None) => node.machine.runs_images,
            (Some(_), Some(_)) => self.task.delivery != Delivery::Strict,
        }
    }

    fn refuse_long_times(&self) -> Result<(), SpecError> {
        let health = self.task.health.as_ref();
        let of_health = |time: fn(&Health) -> u64| health.map_or(0, time);
        let times = [
            ("the time to stop", self.task.stop.grace_ns),
            ("the delay of restarts", self.restart.delay_ns),
            ("the window of restarts", self.restart.window_ns),
            ("the delay of updates", self.update.delay_ns),
            ("the time that new tasks are watched for", self.update.monitor_ns),
            ("the delay of rollbacks", self.rollback.delay_ns),
            ("the time that rolled back tasks are watched for", self.rollback.monitor_ns),
            ("the interval of health checks", of_health(|health| health.interval_ns)),
            ("the time of a health check", of_health(|health| health.timeout_ns)),
            ("the time to start", of_health(|health| health.start_period_ns)),
            (
                "the interval of the first health checks",
                of_health(|health| health.start_interval_ns),
            ),
        ];
        match times.into_iter().find(|(_, ns)| *ns > SERVICE_TIME_NS_MAX) {
            Some((what, ns)) => Err(SpecError::TimeTooLong { what, secs: ns / 1_000_000_000 }),
            None => Ok(()),
        }
    }
}

impl TaskSpec {
    /// The networks with a name that its containers join.
    pub fn networks(&self) -> &[Attachment] {
        self.image.as_ref().map_or(&[], |image| &image.options.networks)
    }

    /// Whether its containers have a terminal: what they write is one stream then.
    pub fn has_tty(&self) -> bool {
        self.image.as_ref().is_some_and(|image| image.options.has_tty)
    }

    /// Whether its tasks are given any secret.
    pub fn reads_secrets(&self) -> bool {
        self.grants.iter().any(|grant| grant.class.is_secret())
    }

    /// Everything that may be long.
    fn words(&self) -> impl Iterator<Item = &String> {
        let test = self.health.iter().flat_map(|health| &health.test);
        let image = self.image.iter();
        let image = image.flat_map(|image| image.entrypoint.iter().chain(image.options.texts()));
        self.command.iter().chain(&self.env).chain(test).chain(image)
    }

    /// About how much memory it takes.
    pub fn memory_bytes(&self) -> u64 {
        let bytes = self.words().map(|word| word.len().saturating_add(size_of::<String>()));
        let bytes = bytes.fold(size_of::<Self>(), usize::saturating_add);
        let grants = self.grants.iter().map(Grant::memory_bytes);
        grants.fold(u64::try_from(bytes).unwrap_or(u64::MAX), u64::saturating_add)
    }

    fn refuse_unfit(&self) -> Result<(), SpecError> {
        if self.image.is_none() && self.command.first().is_none_or(String::is_empty) {
            return Err(SpecError::CommandMissing);
        }
        if self.image.is_some() && self.delivery == Delivery::Strict {
            return Err(SpecError::StrictImage);
        }
        let bytes = self.words().map(String::len).fold(0_usize, usize::saturating_add);
        if bytes > COMMAND_BYTES_MAX {
            return Err(SpecError::CommandTooLong { bytes });
        }
        if self.words().any(|word| word.contains('\0')) {
            return Err(SpecError::Nul);
        }
        let broken = |entry: &String| entry.find('=').is_none_or(|at| at == 0);
        if let Some(position) = self.env.iter().position(broken) {
            return Err(SpecError::Env { position: position.saturating_add(1) });
        }
        let values = self.env.iter().filter_map(|entry| Some(entry.split_once('=')?.1));
        let mut templates = values.filter(|value| value.contains("{{"));
        templates.try_for_each(|value| Template::parse(value.as_bytes()).map(drop))?;
        if self.grants.len() > GRANTS_MAX {
            return Err(SpecError::GrantsTooMany { count: self.grants.len() });
        }
        self.grants.iter().try_for_each(Grant::refuse_unfit)?;
        self.refuse_variables()?;
        self.health.as_ref().map_or(Ok(()), Health::refuse_unfit)?;
        ContainerOptions::limited(self.limits).refuse_unfit()?;
        if let Some(image) = &self.image {
            if self.limits != Limits::default() {
                return Err(SpecError::ForCommands);
            }
            image.options.refuse_unfit()?;
            self.refuse_links(&image.options)?;
        }
        self.refuse_registries()?;
        Ok(self.refuse_targets()?)
    }

    /// The engine cannot put a link into what nobody can write to; and it puts one into what is mounted there as well, which
    /// belongs to the host or to other containers.
    pub fn refuse_links(&self, options: &ContainerOptions) -> Result<(), SpecError> {
        for grant in self.files() {
            let Some(path) = grant.link() else { continue };
            let (class, name) = (grant.class, grant.name.clone());
            if container::is_taken(&path) {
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

    fn refuse_registries(&self) -> Result<(), SpecError> {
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

    /// Returns the ports and the reservation of each of its tasks, if there are any.
    pub(crate) fn claim(&self) -> Option<Claim> {
        let options = &self.image.as_ref()?.options;
        let ports = options.ports.iter().filter(|port| port.published > 0).copied().collect();
        let claim = Claim { reserved: options.reserved, ports };
        (claim.reserved != Reserved::default() || !claim.ports.is_empty()).then_some(claim)
    }

    /// What its tasks read.
    fn files(&self) -> impl Iterator<Item = &Grant> {
        self.grants.iter().filter(|grant| grant.is_file())
    }
}

/// A service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// The entry that brought what its tasks are; 0 if that never changed. Each run of a job has its own.
    pub spec_index: u64,
    /// What tasks were before, by those entries, as far as some still run by it or it may come back.
    pub former: BTreeMap<u64, Arc<TaskSpec>>,
    /// What a rollback goes back to.
    pub previous: Option<Arc<ServiceSpec>>,
    /// The last replacement of its tasks.
    pub update: Option<Update>,
    /// Who replaced `previous`, unless that was root. An automatic rollback needs their rights.
    pub changed_by: Option<SubjectName>,
    /// The widest names of a binding that covered it when it last changed, other than `*`.
    pub team: Option<Names>,
}

impl Service {
    /// About how much memory it takes, with what its tasks were before.
    pub fn memory_bytes(&self) -> u64 {
        let specs = [&self.spec].into_iter().chain(self.previous.as_deref());
        let former = self.former.values().map(|task| task.memory_bytes());
        specs.map(ServiceSpec::memory_bytes).chain(former).fold(0, u64::saturating_add)
    }

    /// A service as it is made.
    pub fn first(id: ServiceId, meta: Meta, spec: ServiceSpec) -> Self {
        let former = BTreeMap::new();
        Self {
            id,
            meta,
            spec,
            spec_index: 0,
            former,
            previous: None,
            update: None,
            changed_by: None,
            team: None,
        }
    }

    /// What its tasks are, or were.
    pub fn task_spec(&self, index: u64) -> Option<&Arc<TaskSpec>> {
        if index == self.spec_index { Some(&self.spec.task) } else { self.former.get(&index) }
    }

    /// The same for all of its tasks.
    pub fn task_specs(&self) -> impl Iterator<Item = &Arc<TaskSpec>> {
        std::iter::once(&self.spec.task).chain(self.former.values())
    }
}

impl Named for Service {
    fn folded(&self) -> Folded {
        Folded::of(self.spec.name.as_str())
    }
}

#[cfg(test)]
pub(crate) mod tests;
