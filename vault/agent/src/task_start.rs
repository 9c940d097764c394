//! Starts a task by delivering its files and then launching its command or container.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use coffer_core::secret::Class;
use coffer_core::service::assignment::Assignment;
use coffer_core::service::task::{ContainerStatus, START_FAILED};
use coffer_core::service::{
    ContainerError, ContainerOptions, Delivery, Grant, Hostname, Image, Port, RunAs, SpecError,
    TaskSpec,
};
use coffer_fusefs::{AccessScope, FileNameError, PidNamespace};
use coffer_manager::ValueError;
use coffer_runner::{
    BridgeError, Container, ContainerSpec, LaunchError, LaunchSpec, LimitError, RunningTask,
    SecretVariable, TaskDescriptors, TaskMounts, TaskUser,
};
use tokio::sync::watch;

use super::budget::{CERTIFICATE_HEADROOM_BYTES, OverBudget, task_cost};
use super::certificates::Renewer;
use super::containers::STAGING_PREFIX;
use super::delivery::{DeliveryError, ReplaceError, TaskIdentity};
use super::image_credentials::{self, NoCredentials};
use super::private_images::{self, Credential, ImageError};
use super::run::{Job, StartedTask};
use super::task_files::{DeliveredFiles, FileOwner, Files, links, owner};
use super::task_versions::TaskVersions;
use super::templates::{RenderError, Renderer};
use super::work::{self, Work};
use super::{container_settings, health};

/// An error that prevents a task from starting.
#[derive(Debug, thiserror::Error)]
pub(super) enum RunError {
    #[error(
        "this node's daemon is rootless and runs all tasks as one user: remove the user from the service"
    )]
    OneUser,
    #[error("the 'coffer run' that asked for this task did not connect to it")]
    NoClient,
    #[error(transparent)]
    Budget(#[from] OverBudget),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    Limit(#[from] LimitError),
    #[error("this node cannot run images: start its daemon with --runner docker")]
    NoEngine,
    #[error("{0} not found: {1}")]
    Missing(Class, String),
    #[error("{class} {name}")]
    Value { class: Class, name: String, source: ValueError },
    #[error("{class} {name}")]
    Template { class: Class, name: String, source: RenderError },
    #[error("{0}")]
    Fields(String),
    #[error("certificate {0}: {1}")]
    Certificate(String, String),
    #[error("cannot render the task's environment and hostname")]
    Filling(#[from] RenderError),
    #[error("the template produced an invalid hostname")]
    Hostname,
    #[error(transparent)]
    Registry(#[from] NoCredentials),
    #[error(transparent)]
    Container(#[from] ContainerError),
    #[error(transparent)]
    Network(#[from] BridgeError),
    #[error(transparent)]
    Links(#[from] SpecError),
    #[error("target {0}: {1}")]
    Target(String, FileNameError),
    #[error("{START_FAILED}")]
    Delivery(#[from] DeliveryError),
    #[error("{START_FAILED}")]
    Admit(#[source] std::io::Error),
    #[error("{START_FAILED}")]
    Launch(#[from] LaunchError),
    #[error("{START_FAILED}")]
    Replace(#[source] ReplaceError),
}

/// A task whose templates have been rendered.
pub(super) struct RenderedTask {
    settings: RenderedSettings,
    files: Files,
    registry: Option<Credential>,
}

struct RenderedSettings {
    hostname: Option<String>,
    env: Vec<String>,
    /// The container's name and options.
    container: Option<(String, ContainerOptions)>,
}

impl RenderedSettings {
    fn render(renderer: &Renderer<'_>) -> Result<Self, RunError> {
        let spec = renderer.spec();
        let hostname =
            spec.hostname.as_ref().map(|name| renderer.render_text(name.as_str())).transpose()?;
        if hostname.as_ref().is_some_and(|name| !Hostname::is_plain(name)) {
            return Err(RunError::Hostname);
        }
        let container = spec.image.as_ref().map(|image| {
            let name = renderer.render_text("{{.Task.Name}}")?;
            Ok::<_, RunError>((name, container_settings::render_options(renderer, &image.options)?))
        });
        Ok(Self { hostname, env: renderer.render_env()?, container: container.transpose()? })
    }

    fn bytes(&self) -> usize {
        self.env.iter().map(String::len).sum()
    }
}

impl Job {
    /// Waits for the task's certificates, and returns the assignments to start it from.
    pub(super) async fn fetch_certificates(
        &self,
        work: Arc<Work>,
        versions: &mut TaskVersions,
        renewer: &mut Renewer,
        mut works: watch::Receiver<Arc<Work>>,
    ) -> Result<Arc<Work>, RunError> {
        if self.spec.certificates.is_empty() {
            return Ok(work);
        }
        // The wait may outlast a demotion, and `work` may hold a reference to the manager.
        drop(work);
        // Do not spend signatures on a task that cannot fit.
        self.charge.raise(task_cost(&self.spec, 0))?;
        versions.certificates = renewer.fetch_first(true, |_| None).await?;
        Ok(work::wait_for(&mut works, self.task, |_| true).await)
    }

    /// Decrypts the task's values and renders its templates. This is cancel-safe.
    pub(super) async fn prepare(
        &self,
        work: Arc<Work>,
        versions: &mut TaskVersions,
    ) -> Result<RenderedTask, RunError> {
        if let Some(assignment) = work.assignments.get(&self.task) {
            versions.set_desired(assignment);
        }
        let cost = self.decrypt_versions(&work.values, versions)?;
        let registry = self.registry_credential(&work)?;
        // Drop `work` early. It may hold a reference to the manager, which must shut down if this
        // node is demoted.
        drop(work);
        let settings = self.recipient().render(RenderedSettings::render).await?;
        let headroom = self.spec.certificates.len() * CERTIFICATE_HEADROOM_BYTES;
        let files = self.build_files(cost + headroom + settings.bytes(), versions).await?;
        Ok(RenderedTask { settings, files, registry })
    }

    /// Delivers a prepared task's files, and starts its command or container.
    pub(super) async fn start(
        &self,
        RenderedTask { settings, files, registry }: RenderedTask,
        versions: &mut TaskVersions,
        works: &watch::Receiver<Arc<Work>>,
    ) -> Result<StartedTask, RunError> {
        let RenderedSettings { hostname, env, container } = settings;
        let (delivered, mounts) = self.deliver(files, versions)?;

        let Some((image, (name, options))) = self.spec.image.as_ref().zip(container) else {
            let mut running = self.start_command(env, hostname, mounts, &delivered).await?;
            let task_fds = self.descriptors_to_save(&mut running);
            return Ok(StartedTask::new(delivered, running, task_fds));
        };

        let spec = self.container_spec(image, &options, name, env, hostname);
        let container = self.create_container(&spec, registry, mounts, &delivered).await?;
        let image_health = health::parse_image_check(container.health_check());

        // Pulling the image may have taken an hour, so check for newer versions.
        let work = Arc::clone(&works.borrow());
        self.catch_up(work, &delivered, versions).await?;

        let id = container.id().to_owned();
        let mut running = self.start_container(container, &delivered).await?;
        let status = ContainerStatus { ports: self.published_ports(&id, &options).await, id };
        let task_fds = self.descriptors_to_save(&mut running);
        let started = StartedTask::new(delivered, running, task_fds);
        Ok(StartedTask { image_health, container: Some(status), ..started })
    }

    /// Publishes the task's files. Also returns the mounts to attach inside the task.
    fn deliver(
        &self,
        files: Files,
        versions: &mut TaskVersions,
    ) -> Result<(DeliveredFiles, TaskMounts), DeliveryError> {
        let service = self.facts.as_ref().map(|facts| facts.service);
        let identity = TaskIdentity { task: self.task, service, user: self.owner() };
        let delivery = &self.setup.delivery;
        let method = self.spec.delivery;
        let (secrets, secrets_mount) = delivery.deliver(method, files.secrets, identity)?;

        // Configs are not sensitive, so they do not need a private file system.
        let config_method = if method == Delivery::Strict { Delivery::Shared } else { method };
        let result = files.configs.map(|files| delivery.deliver(config_method, files, identity));
        let (configs, configs_mount) = result.transpose()?.unzip();

        for directory in configs.iter().chain([&secrets]) {
            directory.track_opens(self.task, &versions.opens);
        }
        versions.mark_delivered();

        let mounts = TaskMounts { secrets: secrets_mount, configs: configs_mount };
        Ok((DeliveredFiles { secrets, configs }, mounts))
    }

    /// Returns the descriptors that keep the task running after this daemon, if it should and can.
    fn descriptors_to_save(&self, running: &mut RunningTask) -> Option<TaskDescriptors> {
        // The client of `coffer run` cannot follow its task to the next daemon.
        if !self.setup.supervisor.is_connected() || self.spec.client_digest.is_some() {
            return None;
        }

        let result = running.descriptors();
        if let Err(error) = &result {
            tracing::warn!(task = %self.task, %error, "the task will stop when this daemon exits");
        }
        result.ok()
    }

    /// Starts a task that has no image, as a process in namespaces of its own.
    async fn start_command(
        &self,
        env: Vec<String>,
        hostname: Option<String>,
        mounts: TaskMounts,
        files: &DeliveredFiles,
    ) -> Result<RunningTask, RunError> {
        let TaskSpec { command, workdir, limits, .. } = self.spec.as_ref();
        let confiner = self.setup.confiner.with_reserved_ports(&self.api_ports);
        let spec = LaunchSpec {
            command: command.clone(),
            env,
            workdir: PathBuf::from(workdir.as_str()),
            user: self.user()?,
            hostname,
            hide: self.setup.hide.clone(),
            test: self.health_check_command(),
            variables: self.variables(),
            is_attached: self.spec.client_digest.is_some(),
            confinement: confiner.confine(&self.task.to_string(), *limits, &self.node_ports)?,
        };

        // The command is held back until its namespace may open the files.
        let prepared = coffer_runner::launch(&spec, mounts).await?;
        let namespace = PidNamespace::for_process(prepared.init_pid()).map_err(RunError::Admit)?;
        files.admit(&namespace.into()).map_err(RunError::Admit)?;
        Ok(prepared.start().await?)
    }

    /// Describes the task's container. `options` are the image's options with their templates
    /// rendered.
    fn container_spec(
        &self,
        image: &Image,
        options: &ContainerOptions,
        name: String,
        env: Vec<String>,
        hostname: Option<String>,
    ) -> ContainerSpec {
        let (repository, tag) = image.reference.parts();

        // `/` is the spec's default, so it stands for the image's own working directory.
        let workdir = &self.spec.workdir;
        let workdir = if workdir.is_root() { None } else { Some(workdir.as_str().into()) };

        ContainerSpec {
            image: (repository.to_owned(), tag.to_owned()),
            entrypoint: image.entrypoint.clone(),
            arguments: self.spec.command.clone(),
            workdir,
            user: image.user.as_str().to_owned(),
            env,
            hostname,
            labels: self.labels(&name, image.options.labels.as_map()),
            settings: container_settings::with_network(
                container_settings::settings(options),
                // `create_container` connects the other networks.
                options.networks.first(),
                self.service_name(),
            ),
            links: links(&self.spec),
            staging_dir: self.setup.run_dir.join(format!("{STAGING_PREFIX}{}", self.task)),
            test: self.health_check_command(),
            uses_image_test: self.spec.health.is_none() && !image.options.has_no_health_check,
            name,
        }
    }

    /// Returns the registry credential for pulling the image, if the service has one.
    fn registry_credential(&self, work: &Work) -> Result<Option<Credential>, RunError> {
        let Some((grant, image)) = self.spec.registry().zip(self.spec.image.as_ref()) else {
            return Ok(None);
        };
        let class = grant.class;
        let name = grant.name.to_string();
        let key = work.assignments.get(&self.task).and_then(Assignment::registry);
        let value = key.map(|key| work.values.get(key)).transpose();
        let value =
            value.map_err(|source| RunError::Value { class, name: name.clone(), source })?;
        let value = value.flatten().ok_or(RunError::Missing(class, name))?;
        let header = image_credentials::header(&image.reference, value.content.expose())?;
        Ok((!header.is_empty()).then_some(Credential { secret: grant.object, header }))
    }

    async fn create_container(
        &self,
        spec: &ContainerSpec,
        registry: Option<Credential>,
        mounts: TaskMounts,
        files: &DeliveredFiles,
    ) -> Result<Container, RunError> {
        let containers = self.containers.as_ref().ok_or(RunError::NoEngine)?;
        containers.create_bridges(self.spec.networks()).await?;
        let dir = &self.setup.private_images;
        private_images::authorize(&containers.engine, dir, &spec.image, registry.as_ref()).await?;
        let header = registry.map(|credential| credential.header);
        let container = Container::create(&containers.engine, spec, header, mounts).await?;
        for attachment in self.spec.networks().iter().skip(1) {
            let names = attachment.names(self.service_name());
            containers.engine.connect(container.id(), &attachment.network, names).await?;
        }
        files.admit(&AccessScope::Container(container.id().into())).map_err(RunError::Admit)?;
        Ok(container)
    }

    async fn start_container(
        &self,
        container: Container,
        files: &DeliveredFiles,
    ) -> Result<RunningTask, RunError> {
        let id = container.id().to_owned();
        let running = container.start().await?;
        // Restrict the files to the container's PID namespace. Skip this if the container has
        // already exited and reads nothing more, or if the engine reports PIDs from a different
        // namespace.
        let is_inside = |pid: u32| {
            let groups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
            groups.is_ok_and(|groups| groups.contains(&id))
        };
        let init_namespace = PidNamespace::for_process(running.init_pid()).ok();
        if let Some(namespace) = init_namespace.filter(|_| is_inside(running.init_pid())) {
            files.admit(&namespace.into()).map_err(RunError::Admit)?;
        }
        Ok(running)
    }

    /// Returns the container's published ports. They are informational, so a failed lookup does not
    /// fail the task.
    async fn published_ports(&self, container: &str, options: &ContainerOptions) -> Vec<Port> {
        let Some(containers) = self.containers.as_ref().filter(|_| !options.ports.is_empty())
        else {
            return Vec::new();
        };
        containers.engine.ports(container).await.unwrap_or_default()
    }

    /// Updates the files of a task that has not started yet to the latest assigned versions.
    async fn catch_up(
        &self,
        work: Arc<Work>,
        delivered: &DeliveredFiles,
        versions: &mut TaskVersions,
    ) -> Result<(), RunError> {
        let assignment = work.assignments.get(&self.task);
        if !assignment.is_some_and(|assignment| versions.set_desired(assignment)) {
            return Ok(());
        }
        let cost = self.decrypt_versions(&work.values, versions)?;
        drop(work);
        let files = self.build_files(cost, versions).await?;
        delivered.replace(files).map_err(RunError::Replace)?;
        versions.mark_delivered();
        Ok(())
    }

    /// Returns the labels that Docker puts on a task's container.
    fn labels(&self, name: &str, custom: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        let service =
            self.facts.as_ref().map_or_else(String::new, |facts| facts.service.to_string());
        let labels = [
            (coffer_runner::NODE_LABEL, self.node.node_id.clone()),
            (coffer_runner::TASK_LABEL, self.task.to_string()),
            ("com.docker.swarm.service.id", service),
            ("com.docker.swarm.service.name", self.service_name().to_owned()),
            ("com.docker.swarm.task", String::new()),
            ("com.docker.swarm.task.name", name.to_owned()),
        ];
        // Our labels take precedence. The node relies on them, so a service must not override them.
        let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value));
        custom.clone().into_iter().chain(labels).collect()
    }

    fn service_name(&self) -> &str {
        self.facts.as_ref().map_or("", |facts| &facts.service_name)
    }

    fn health_check_command(&self) -> Vec<String> {
        self.spec.health.as_ref().map_or_else(Vec::new, |health| health.test.clone())
    }

    /// Returns the secrets that are also passed to the command as environment variables.
    fn variables(&self) -> Vec<SecretVariable> {
        let variable = |grant: &Grant| {
            let name = grant.variable.as_ref()?.to_string();
            let secret = grant.name.to_string();
            let file = grant.name_in_directory()?.to_owned();
            Some(SecretVariable { name, secret, file, keeps_newlines: grant.is_followed() })
        };
        self.spec.grants.iter().filter_map(variable).collect()
    }

    /// Returns the user that the task runs as.
    fn user(&self) -> Result<TaskUser, RunError> {
        match self.spec.user {
            Some(_) if self.setup.is_rootless => Err(RunError::OneUser),
            None if self.setup.is_rootless => Ok(TaskUser::Rootless),
            None => Ok(TaskUser::Dynamic { uid: self.user_lease.uid, gid: self.user_lease.uid }),
            Some(RunAs { uid, gid }) => Ok(TaskUser::Dynamic { uid, gid }),
        }
    }

    /// Returns the default owner of the task's files.
    pub(super) fn owner(&self) -> FileOwner {
        if self.setup.is_rootless {
            FileOwner::ROOT
        } else {
            owner(&self.spec, self.user_lease.uid)
        }
    }
}
