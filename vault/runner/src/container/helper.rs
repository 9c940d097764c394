//! `cofferd launch container`, the helper between the daemon and one container. It exits when the
//! container does, and removes the container if the daemon's end of its socket closes. It is
//! single-threaded because it enters the engine's mount namespace.

use std::io::{self, Read as _};
use std::os::fd::AsFd;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use coffer_http::next;
use coffer_http::unix::{JSON, LocalError, percent_encode_for_docker};
use hyper::Method;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::engine::{Engine, RETRY_DELAY};
use super::plan::Plan;
use super::staging::StagedMounts;
use super::{health_check_command, links, output};
use crate::async_channel::AsyncChannel;
use crate::channel::Message;
use crate::control::{Report, Request, TaskEnd};
use crate::limits::{CHECK_BYTES_MAX, ENGINE_AWAY_MAX, OUTPUT_END_MAX};
use crate::notification::{Notification, has_handler, shell};
use crate::task::TaskMounts;

const KILL: i32 = 9;
/// The exit code with which Docker reports that it could not run a command.
const EXEC_FAILED: i32 = 125;

/// An error that prevented a container from starting or forced its removal.
#[derive(Debug, thiserror::Error)]
enum HelperError {
    #[error("the Docker Engine")]
    Engine(#[from] LocalError),
    #[error("cannot fetch image {image}")]
    Pull {
        image: String,
        #[source]
        source: LocalError,
    },
    #[error("cannot mount the container's files")]
    Mount(#[source] io::Error),
    #[error("the container helper received an invalid message")]
    Message,
}

/// Runs the helper. The daemon relies on its reports and ignores its exit code.
pub(crate) fn run() -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let Ok(runtime) = runtime else { return ExitCode::FAILURE };
    runtime.block_on(async {
        let daemon = io::stdin()
            .as_fd()
            .try_clone_to_owned()
            .ok()
            .and_then(|fd| AsyncChannel::from_fd(fd).ok());
        let Some(daemon) = daemon.map(Arc::new) else { return ExitCode::FAILURE };
        let report = match serve(&daemon).await {
            Ok(Some(end)) => Report::Ended(end),
            // The daemon is gone, so there is nothing to report to.
            Ok(None) => return ExitCode::SUCCESS,
            Err(error) => Report::Refused(coffer_os::error_chain::chain(&error)),
        };
        daemon.send(&report.encode()).await.ok();
        ExitCode::SUCCESS
    })
}

/// Runs the container until it exits. Returns `None` if the daemon abandons it first.
async fn serve(daemon: &Arc<AsyncChannel>) -> Result<Option<TaskEnd>, HelperError> {
    let Ok(Some(begin)) = daemon.receive().await else { return Ok(None) };
    let (plan, registry, mounts) = decode_begin(begin)?;
    let engine = Engine::at(plan.engine.clone());
    let outcome = run_container(daemon, &engine, &plan, registry, mounts).await;
    // A failed removal does not change the outcome. The daemon cleans up leftover containers.
    engine.remove(&plan.name).await.ok();
    outcome
}

fn decode_begin(begin: Message) -> Result<(Plan, String, TaskMounts), HelperError> {
    let mut descriptors = begin.descriptors.into_iter();
    let (Some(plan), Some(secrets)) = (descriptors.next(), descriptors.next()) else {
        return Err(HelperError::Message);
    };
    let mut bytes = Vec::new();
    std::fs::File::from(plan).read_to_end(&mut bytes).map_err(|_| HelperError::Message)?;
    let (plan, registry) = Plan::decode(&bytes).map_err(|_| HelperError::Message)?;
    Ok((plan, registry, TaskMounts { secrets, configs: descriptors.next() }))
}

/// Creates the container, starts it once the daemon says so, and watches it. Returns `None` if the
/// daemon abandons it first.
async fn run_container(
    daemon: &Arc<AsyncChannel>,
    engine: &Engine,
    plan: &Plan,
    registry: String,
    mounts: TaskMounts,
) -> Result<Option<TaskEnd>, HelperError> {
    let CreatedContainer { container, warnings, check, staged } = tokio::select! {
        created = create(engine, plan, registry, mounts) => created?,
        // No message is expected yet, so this means that the socket has closed.
        _ = daemon.receive() => return Ok(None),
    };

    // Without a health check of its own, the task uses its image's.
    let mut plan = plan.clone();
    if plan.test.is_empty() {
        plan.test = health_check_command(&check);
    }

    let check_json = if check.is_null() { String::new() } else { check.to_string() };
    let report = Report::Created { container: container.clone(), warnings, check: check_json };
    daemon.send(&report.encode()).await.ok();

    // Wait for `Go`, which the daemon sends once the container may read the task's files.
    let Ok(Some(message)) = daemon.receive().await else { return Ok(None) };
    if Request::decode(&message.bytes) != Ok(Request::Go) {
        return Ok(None);
    }

    let init_pid = tokio::select! {
        started = start(engine, &container, staged) => started?,
        // The daemon is no longer waiting for the container.
        _ = daemon.receive() => return Ok(None),
    };
    daemon.send(&Report::Ready { init_pid }.encode()).await.ok();

    let running = RunningContainer {
        daemon,
        engine,
        plan: &plan,
        id: &container,
        init_pid,
        kill_at: None,
        probe_exec: None,
        notify_exec: None,
    };
    running.watch().await
}

/// A container that has been created but not started.
struct CreatedContainer {
    container: String,
    /// The engine's warnings about options that it ignored.
    warnings: String,
    /// The image's health check, or null if it is not used.
    check: Value,
    staged: StagedMounts,
}

/// Creates the container, with its files staged where the engine can mount them. `registry` holds
/// the credentials for pulling the image.
async fn create(
    engine: &Engine,
    plan: &Plan,
    registry: String,
    mounts: TaskMounts,
) -> Result<CreatedContainer, HelperError> {
    let image = inspect_or_pull(engine, plan, registry).await?;

    // A container with the same name is an orphan from the same task.
    engine.remove(&plan.name).await?;

    let engine_pid = engine.local.server_pid().await?.ok_or(LocalError::Missing("a process"))?;
    let staged =
        StagedMounts::new(engine_pid, &plan.staging_dir, mounts).map_err(HelperError::Mount)?;

    let body: Value = serde_json::from_str(&plan.body).map_err(LocalError::Json)?;
    let path = format!("/containers/create?name={}", percent_encode_for_docker(&plan.name));
    let response = engine.local.call(Method::POST, &path, Some(body)).await?;
    let container =
        response["Id"].as_str().ok_or(LocalError::Missing("a container ID"))?.to_owned();

    if !plan.links.is_empty() {
        let links = links::archive(&plan.links).map_err(HelperError::Mount)?;
        engine.unpack(&container, links).await?;
    }

    let warnings = response["Warnings"].as_array().into_iter().flatten().filter_map(Value::as_str);
    let mut warnings = warnings.collect::<Vec<_>>();

    // The image's health check has to fit in one report to the daemon.
    let mut check =
        if plan.uses_image_test { image["Config"]["Healthcheck"].clone() } else { Value::Null };
    if check.to_string().len() > CHECK_BYTES_MAX {
        warnings.push("the image's health check is too long to be used");
        check = Value::Null;
    }
    Ok(CreatedContainer { container, warnings: warnings.join("; "), check, staged })
}

/// Returns the engine's description of the image, which it pulls first if necessary.
async fn inspect_or_pull(
    engine: &Engine,
    plan: &Plan,
    registry: String,
) -> Result<Value, HelperError> {
    let path = format!("/images/{}/json", plan.image());
    match engine.local.call(Method::GET, &path, None).await {
        Err(error) if error.is_not_found() => {}
        response => return Ok(response?),
    }

    let pulled = engine.pull(&plan.repository, &plan.tag, &registry).await;
    pulled.map_err(|source| HelperError::Pull { image: plan.image(), source })?;
    Ok(engine.local.call(Method::GET, &path, None).await?)
}

/// Starts the container. Returns its init PID, or 0 if it has already exited.
async fn start(engine: &Engine, container: &str, staged: StagedMounts) -> Result<u32, HelperError> {
    let path = format!("/containers/{container}/start");
    let started = engine.local.call(Method::POST, &path, None).await;
    // By now the container either has the mounts or has failed to start.
    drop(staged);
    started?;
    let details =
        engine.local.call(Method::GET, &format!("/containers/{container}/json"), None).await?;
    let pid = details["State"]["Pid"].as_u64().and_then(|pid| u32::try_from(pid).ok());
    Ok(pid.ok_or(LocalError::Missing("a container PID"))?)
}

/// A container that has been started.
struct RunningContainer<'a> {
    daemon: &'a Arc<AsyncChannel>,
    engine: &'a Engine,
    plan: &'a Plan,
    id: &'a str,
    init_pid: u32,
    /// When the grace period of a stop request ends.
    kill_at: Option<Instant>,
    /// The exec IDs of the latest health check, and of the latest notification's command.
    probe_exec: Option<String>,
    notify_exec: Option<String>,
}

impl RunningContainer<'_> {
    /// Handles requests until the container exits. Returns `None` if the daemon abandons it first.
    async fn watch(mut self) -> Result<Option<TaskEnd>, HelperError> {
        let Self { daemon, engine, plan, id, .. } = self;
        let output = tokio::spawn(output::copy(engine.clone(), id.to_owned(), plan.has_tty()));
        let mut exit = pin!(wait_for_exit(engine, id));

        let code = loop {
            // `select!` evaluates the deadline even if its branch is disabled.
            let deadline = self.kill_at.unwrap_or_else(Instant::now);
            tokio::select! {
                code = &mut exit => break code?,
                () = sleep_until(deadline), if self.kill_at.is_some() => {
                    // Retry if the engine is temporarily unavailable.
                    let has_failed = engine.signal(id, KILL).await.is_err();
                    self.kill_at = has_failed.then(|| Instant::now() + RETRY_DELAY);
                }
                message = daemon.receive() => {
                    let Ok(Some(message)) = message else { return Ok(None) };
                    self.handle_request(&message).await?;
                }
            }
        };

        // Wait for the remaining output.
        timeout(OUTPUT_END_MAX, output).await.ok();
        Ok(Some(TaskEnd::Exited(code)))
    }

    /// Handles one request. The engine's errors are ignored, because they usually mean that the
    /// container has exited, which is reported separately.
    async fn handle_request(&mut self, message: &Message) -> Result<(), HelperError> {
        let Self { engine, plan, id, .. } = *self;
        match Request::decode(&message.bytes).map_err(|_| HelperError::Message)? {
            Request::Signal { signal } => drop(engine.signal(id, signal).await),
            Request::Stop { signal, grace_ms } => {
                engine.signal(id, signal).await.ok();
                // A later request can only shorten the grace period.
                let requested = Instant::now().checked_add(Duration::from_millis(grace_ms));
                self.kill_at = self.kill_at.into_iter().chain(requested).min();
            }
            Request::Probe { number } => {
                let to_report = move |end| Report::Probed { number, end };
                self.probe_exec = self.start_exec(&plan.test, to_report).await;
            }
            Request::EndProbe => drop(kill_exec(engine, id, self.probe_exec.take()).await),
            Request::Notify { number, notification } => {
                // A command that a previous daemon started may still be running.
                kill_exec(engine, id, self.notify_exec.take()).await.ok();
                self.notify_exec = self.notify(number, notification).await;
            }
            Request::EndNotify => drop(kill_exec(engine, id, self.notify_exec.take()).await),
            Request::Unknown => {}
            // These are only valid during startup.
            Request::Begin | Request::Mapped | Request::Go => return Err(HelperError::Message),
        }
        Ok(())
    }

    /// Notifies the container's program, and reports the outcome. Returns the exec ID of a command.
    async fn notify(&self, number: u32, notification: Notification) -> Option<String> {
        let to_report = move |end| Report::Notified { number, end };
        let code = match notification {
            Notification::Command(line) => return self.start_exec(&shell(line), to_report).await,
            Notification::HandledSignal(signal) if !has_handler(self.init_pid, signal) => {
                Notification::NO_HANDLER
            }
            Notification::Signal(signal) | Notification::HandledSignal(signal) => {
                self.engine.signal(self.id, signal).await.map_or(Notification::NOT_SENT, |()| 0)
            }
        };
        self.daemon.send(&to_report(TaskEnd::Exited(code)).encode()).await.ok();
        None
    }

    /// Starts a command inside the container, and reports the result when it exits. Returns its
    /// exec ID, or `None` if it could not be started.
    async fn start_exec(
        &self,
        command: &[String],
        to_report: impl Fn(TaskEnd) -> Report + Send + 'static,
    ) -> Option<String> {
        let path = format!("/containers/{}/exec", self.id);
        let body = json!({"Cmd": command, "AttachStdout": true, "AttachStderr": true});
        let response = self.engine.local.call(Method::POST, &path, Some(body)).await;
        let Some(exec) = response.as_ref().ok().and_then(|response| response["Id"].as_str()) else {
            // The container or the engine is stopping. A command that cannot start counts as
            // failed.
            self.daemon.send(&to_report(TaskEnd::Exited(EXEC_FAILED)).encode()).await.ok();
            return None;
        };

        let daemon = Arc::clone(self.daemon);
        let engine = self.engine.clone();
        let exec_id = exec.to_owned();
        tokio::spawn(async move {
            let code = wait_for_exec(&engine, &exec_id).await.unwrap_or(EXEC_FAILED);
            let report = to_report(TaskEnd::Exited(code));
            daemon.send(&report.encode()).await.ok();
        });
        Some(exec.to_owned())
    }
}

/// Waits for the container to exit, even across engine restarts.
async fn wait_for_exit(engine: &Engine, container: &str) -> Result<i32, LocalError> {
    let mut reachable_at = Instant::now();
    loop {
        let request_start = Instant::now();
        let error = match request_exit_code(engine, container).await {
            result @ (Ok(_) | Err(LocalError::Refused { .. })) => return result,
            Err(error) => error,
        };

        // If the request lasted a while, the engine was reachable until just now, so restart the
        // timeout.
        if request_start.elapsed() > RETRY_DELAY {
            reachable_at = Instant::now();
        }
        if reachable_at.elapsed() > ENGINE_AWAY_MAX {
            return Err(error);
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn request_exit_code(engine: &Engine, container: &str) -> Result<i32, LocalError> {
    let path = format!("/containers/{container}/wait");
    let mut response = engine.local.open(Method::POST, &path, (JSON, String::new())).await?;
    let mut text = Vec::new();
    while let Some(data) = next(&mut response).await? {
        text.extend_from_slice(&data);
    }

    let exit_info: Value = serde_json::from_slice(&text)?;
    let code = exit_info["StatusCode"].as_i64().and_then(|code| i32::try_from(code).ok());
    code.ok_or(LocalError::Missing("an exit code"))
}

async fn wait_for_exec(engine: &Engine, exec: &str) -> Result<i32, LocalError> {
    let body = json!({"Detach": false, "Tty": false}).to_string();
    let path = format!("/exec/{exec}/start");
    let mut output = engine.local.open(Method::POST, &path, (JSON, body)).await?;
    // Discard the output. The stream ends when the command exits.
    while next(&mut output).await?.is_some() {}
    loop {
        let details = engine.local.call(Method::GET, &format!("/exec/{exec}/json"), None).await?;
        if details["Running"].as_bool() != Some(true) {
            let code = details["ExitCode"].as_i64().and_then(|code| i32::try_from(code).ok());
            return code.ok_or(LocalError::Missing("an exit code"));
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Kills a command that has timed out. The engine cannot do this, so the process is killed
/// directly, provided that it still belongs to the container.
async fn kill_exec(
    engine: &Engine,
    container: &str,
    exec: Option<String>,
) -> Result<(), LocalError> {
    let Some(exec) = exec else { return Ok(()) };
    let details = engine.local.call(Method::GET, &format!("/exec/{exec}/json"), None).await?;
    let pid = details["Pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
    // The engine also reports the PID of a finished command, which may have been reused.
    let pid = pid.filter(|_| details["Running"] == true);
    let Some(pid) = pid.and_then(rustix::process::Pid::from_raw) else { return Ok(()) };
    let Ok(process) = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty()) else {
        return Ok(());
    };
    let groups = std::fs::read_to_string(format!("/proc/{}/cgroup", pid.as_raw_nonzero()));
    if groups.is_ok_and(|groups| groups.contains(container)) {
        rustix::process::pidfd_send_signal(&process, rustix::process::Signal::KILL).ok();
    }
    Ok(())
}
